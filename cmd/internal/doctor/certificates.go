package doctor

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/certs"
)

// renewal is how long before a certificate's expiry doctor starts to warn. It allows for a weekend
// and for approval of the change.
const renewal = 14 * 24 * time.Hour

const issue = "issue a new certificate: decree cert issue node %s=HOST,..."

// certificates checks the key, signature, identity, hosts and validity of the node's certificate.
func (e *checker) certificates(now time.Time) {
	c := e.Config
	if !c.Secured() {
		if c.Insecure {
			e.report("certificate", "", Warn, "create certificates with decree cert, and set --tls-cert, --tls-key and --tls-ca",
				"TLS is disabled: anyone who can reach this node can run transactions, and act as a node on its Raft port")
		} else {
			e.report("certificate", "", OK, "", "not needed on loopback addresses")
		}
		return
	}
	certificate, err := os.ReadFile(c.TLSCert)
	key, keyErr := os.ReadFile(c.TLSKey)
	var pair tls.Certificate
	if err = errors.Join(err, keyErr); err == nil {
		pair, err = tls.X509KeyPair(input.Lines(certificate), input.Lines(key))
	}
	if err != nil {
		e.report("certificate", c.TLSCert, Fail, "set --tls-cert and --tls-key to a matching certificate and key", "%s", err)
		return
	}
	authorities, err := os.ReadFile(c.TLSCA)
	pool := x509.NewCertPool()
	if err == nil && !pool.AppendCertsFromPEM(input.Lines(authorities)) {
		err = fmt.Errorf("%s contains no certificate", c.TLSCA)
	}
	if err != nil {
		e.report("certificate", c.TLSCA, Fail, "set --tls-ca to the PEM file with the cluster's CA certificates", "%s", err)
		return
	}
	e.certificateChain(pair, pool, now)
	e.certificateName(pair.Leaf)
}

// certificateChain checks that a trusted CA signed the certificate, and when the chain expires.
func (e *checker) certificateChain(pair tls.Certificate, pool *x509.CertPool, now time.Time) {
	between := x509.NewCertPool()
	for _, der := range pair.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			between.AddCert(c)
		}
	}
	path, leaf := e.Config.TLSCert, pair.Leaf
	switch {
	case now.After(leaf.NotAfter):
		e.report("certificate", path, Fail, fmt.Sprintf(issue, e.Config.NodeID), "expired at %s", stamp(leaf.NotAfter))
		return
	case now.Before(leaf.NotBefore):
		e.report("certificate", path, Fail, "check this machine's clock", "not valid until %s", stamp(leaf.NotBefore))
		return
	}
	chains, err := leaf.Verify(x509.VerifyOptions{
		Roots: pool, Intermediates: between, CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		e.report("certificate", path, Fail, "use a certificate signed by a CA in --tls-ca, or add its CA to that file", "%s", err)
		return
	}
	until := leaf.NotAfter
	for _, c := range chains[0] {
		if c.NotAfter.Before(until) {
			until = c.NotAfter
		}
	}
	if until.Sub(now) < renewal {
		e.report("certificate", path, Warn, "renew the certificate; nodes reload the files automatically", "expires at %s", stamp(until))
		return
	}
	e.report("certificate", path, OK, "", "trusted, and valid until %s", stamp(until))
}

// certificateName checks that the certificate names this node and its addresses.
func (e *checker) certificateName(leaf *x509.Certificate) {
	who, err := certs.Of(leaf)
	want := certs.Identity{Role: certs.Node, Name: e.Config.NodeID}
	switch {
	case err != nil:
		e.report("certificate", "holder", Fail, fmt.Sprintf(issue, e.Config.NodeID), "%s", err)
		return
	case who.Role != certs.Node:
		e.report("certificate", "holder", Fail, fmt.Sprintf(issue, e.Config.NodeID), "issued to %s, but the Raft port requires a node certificate", who)
		return
	case who != want:
		e.report("certificate", "holder", Warn, fmt.Sprintf(issue, e.Config.NodeID), "issued to %s, but this node is %s", who, e.Config.NodeID)
		return
	}
	for _, address := range []string{e.Config.AdvertisedRaft(), e.Config.AdvertisedGRPC()} {
		host, _, err := net.SplitHostPort(address)
		if err == nil {
			err = leaf.VerifyHostname(host)
		}
		if err != nil {
			e.report("certificate", "hosts", Fail, fmt.Sprintf(issue, e.Config.NodeID), "not valid for the advertised address %s: %s", address, err)
			return
		}
	}
	e.report("certificate", "holder", OK, "", "%s, valid for the advertised addresses", who)
}

func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }

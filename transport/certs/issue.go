package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"time"

	"github.com/decree-tx/decree/participants/input"
)

// backdate is how far in the past a new certificate's validity begins, for machines whose
// clocks are behind.
const backdate = 5 * time.Minute

// Pair is a certificate and its key, as PEM.
type Pair struct{ Certificate, Key []byte }

// NewAuthority creates a self-signed CA, which is enough for one cluster. The CA and the
// certificates that it issues use ECDSA P-256 keys.
func NewAuthority(name string, lifetime time.Duration) (Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pair{}, fmt.Errorf("generate a key: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber:          serial(),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-backdate),
		NotAfter:              time.Now().Add(lifetime),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
	}
	return sign(template, template, key, key)
}

// Request says what certificate to issue.
type Request struct {
	Identity Identity
	// Hosts lists the holder's DNS names and IP addresses. Only nodes and participants may have
	// any.
	Hosts    []string
	Lifetime time.Duration
}

// Issue creates a certificate signed by authority. Node and participant certificates are valid for
// both server and client authentication, and all others only for client authentication.
func Issue(authority Pair, r Request) (Pair, error) {
	serves := r.Identity.Role == Node || r.Identity.Role == Participant
	if err := r.Identity.Validate(); err != nil {
		return Pair{}, err
	}
	if !serves && len(r.Hosts) > 0 {
		return Pair{}, fmt.Errorf("%s is not a server, so its certificate cannot have hosts", r.Identity)
	}
	signer, signerKey, err := authority.parse()
	if err != nil {
		return Pair{}, fmt.Errorf("authority: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pair{}, fmt.Errorf("generate a key: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber: serial(),
		Subject:      pkix.Name{CommonName: r.Identity.String()},
		NotBefore:    time.Now().Add(-backdate),
		NotAfter:     time.Now().Add(r.Lifetime),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		URIs:         []*url.URL{r.Identity.URI()},
	}
	if template.NotAfter.After(signer.NotAfter) {
		return Pair{}, fmt.Errorf("a lifetime of %s would outlast the CA certificate, which expires on %s", r.Lifetime, signer.NotAfter.UTC().Format(time.DateOnly))
	}
	if serves {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	for _, host := range r.Hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return sign(template, signer, key, signerKey)
}

// serial returns a random serial number, so that two CAs with the same name do not issue the same
// one.
func serial() *big.Int {
	b := make([]byte, 16)
	rand.Read(b) // never fails
	return new(big.Int).SetBytes(b)
}

func sign(template, signer *x509.Certificate, key *ecdsa.PrivateKey, signerKey crypto.Signer) (Pair, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, signer, &key.PublicKey, signerKey)
	if err != nil {
		return Pair{}, fmt.Errorf("sign a certificate: %w", err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Pair{}, fmt.Errorf("encode a key: %w", err)
	}
	return Pair{
		Certificate: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		Key:         pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}),
	}, nil
}

func (p Pair) parse() (*x509.Certificate, crypto.Signer, error) {
	all, err := parseAuthorities(p.Certificate)
	if err != nil {
		return nil, nil, err
	}
	if !all[0].IsCA {
		return nil, nil, errors.New("the certificate is not a CA certificate")
	}
	block, _ := pem.Decode(input.Lines(p.Key))
	if block == nil {
		return nil, nil, errors.New("the key is not in PEM format")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	switch block.Type { // Helm and cert-manager write these older formats.
	case "EC PRIVATE KEY":
		key, err = x509.ParseECPrivateKey(block.Bytes)
	case "RSA PRIVATE KEY":
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	}
	if err != nil {
		return nil, nil, errors.New("cannot parse the key") // The original error could quote the key.
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, nil, errors.New("the key cannot be used for signing")
	}
	return all[0], signer, nil
}

// Read reads a certificate and its key from two files.
func Read(certificate, key string) (p Pair, err error) {
	if p.Certificate, err = input.ReadFile(certificate, maxFile); err != nil {
		return Pair{}, err
	}
	p.Key, err = input.ReadFile(key, maxFile)
	return p, err
}

// Write writes the pair to two new files. It fails if either exists, because it might hold the only
// copy of a key. Only the owner can read the key file.
func (p Pair) Write(certificate, key string) error {
	if err := writeNew(key, p.Key, 0o600); err != nil {
		return err
	}
	if err := writeNew(certificate, p.Certificate, 0o644); err != nil {
		return errors.Join(err, os.Remove(key)) // This call created it.
	}
	return nil
}

func writeNew(path string, content []byte, mode os.FileMode) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode) // The path comes from the operator.
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	return errors.Join(err, file.Sync(), file.Close())
}

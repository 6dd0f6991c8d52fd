package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"testing"
	"time"
)

func TestIssueAcceptsAuthorityKeysInOlderFormats(t *testing.T) {
	ecKey, ecErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	rsaKey, rsaErr := rsa.GenerateKey(rand.Reader, 2048)
	ecBytes, err := x509.MarshalECPrivateKey(ecKey)
	if err := errors.Join(ecErr, rsaErr, err); err != nil {
		t.Fatal(err)
	}
	for key, block := range map[crypto.Signer]*pem.Block{
		ecKey:  {Type: "EC PRIVATE KEY", Bytes: ecBytes},
		rsaKey: {Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(rsaKey)},
	} {
		template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		authority := Pair{pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(block)}
		if _, err := Issue(authority, Request{Identity: Identity{Client, "web"}, Lifetime: time.Minute}); err != nil {
			t.Errorf("%s: %v", block.Type, err)
		}
	}
}

package main

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"math/big"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// The test has the go:debug setting of main.go.
func TestNegativeSerialNumberIsParsedButNotTrusted(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 1, 31, 0, 0, 0, 0, time.UTC)
	template := &x509.Certificate{SerialNumber: big.NewInt(0x11223344), NotBefore: now, NotAfter: now.Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}

	// CreateCertificate rejects a negative number, so set the sign bit afterwards.
	der[bytes.Index(der, template.SerialNumber.Bytes())] |= 0x80
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatalf("ParseCertificate: %v", err)
	}
	if cert.SerialNumber.Sign() >= 0 {
		t.Errorf("the serial number is %v, want a negative one", cert.SerialNumber)
	}

	_, err = cert.Verify(x509.VerifyOptions{Roots: x509.NewCertPool(), CurrentTime: now})
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); !ok {
		t.Errorf("Verify = %v, want an unknown authority", err)
	}
}

package config

import (
	"path/filepath"
	"strings"
	"unicode"
)

// Report is who writes to abuse desks.
type Report struct {
	From      string // answers and bounces go there; empty: nobody writes
	Name      string
	Signature string
}

// AbuseIPDB is the account there.
type AbuseIPDB struct {
	KeyFile string // empty: there is none
	Report  bool   // report the sources that this host blocks
}

type reportFile struct {
	From      string `yaml:"from"`
	Name      string `yaml:"name"`
	Signature string `yaml:"signature"`
}

type abuseIPDBFile struct {
	KeyFile string `yaml:"key_file"`
	Report  bool   `yaml:"report"`
}

// Bounds of what stands in every mail, in bytes.
const (
	maxSenderName = 100
	maxSignature  = 1000
)

// report checks the keys report and abuseipdb. Without report.from, contact is who answers, if it is a mail address.
func (c *checker) report(f *file) {
	r := &c.cfg.Report
	if f.Report != nil {
		if f.Report.From != "" && c.mailAddress("$.report.from", f.Report.From) {
			r.From = f.Report.From
		}
		r.Name, r.Signature = strings.TrimSpace(f.Report.Name), strings.TrimSpace(f.Report.Signature)
		if len(r.Name) > maxSenderName || strings.ContainsFunc(r.Name, unicode.IsControl) {
			c.fault("$.report.name", "the name of your company or of its abuse desk", "it is longer than %d bytes, or has control characters", maxSenderName)
		}
		if len(r.Signature) > maxSignature {
			c.fault("$.report.signature", "a few lines say how to reach you", "it is longer than %d bytes", maxSignature)
		}
	}
	if r.From == "" && isMailAddress(c.cfg.TellBlocked.Contact) {
		r.From = c.cfg.TellBlocked.Contact
	}
	if f.AbuseIPDB == nil {
		return
	}
	c.cfg.AbuseIPDB = AbuseIPDB(*f.AbuseIPDB)
	switch key := f.AbuseIPDB.KeyFile; {
	case key == "":
		c.fault("$.abuseipdb", "key_file: /etc/mxshield/abuseipdb.key names a file with your key", "there is no key")
	case !filepath.IsAbs(key):
		c.fault("$.abuseipdb.key_file", "give the whole path of a file; the key itself does not stand here", "this is no path") // it may be the key
	}
}

package config

import (
	"path/filepath"
	"strings"
	"unicode"
)

// Report holds the sender identity for abuse reports.
type Report struct {
	From      string // address for replies and bounces; no reports are sent if empty
	Name      string
	Signature string
}

// AbuseIPDB holds the settings of the AbuseIPDB account.
type AbuseIPDB struct {
	KeyFile string // path of the API key file; empty if there is no account
	Report  bool   // whether to report the sources that this host blocks
}

type rawReport struct {
	From      string `yaml:"from"`
	Name      string `yaml:"name"`
	Signature string `yaml:"signature"`
}

type rawAbuseIPDB struct {
	KeyFile string `yaml:"key_file"`
	Report  bool   `yaml:"report"`
}

// These constants limit the text that is included in every abuse report, in bytes.
const (
	maxSenderNameLength = 100
	maxSignatureLength  = 1000
)

// checkReport validates the report and abuseipdb sections. report.from defaults to contact if that is an email address.
func (c *checker) checkReport(f *rawConfig) {
	r := &c.cfg.Report
	if f.Report != nil {
		if f.Report.From != "" && c.checkMailAddress("$.report.from", f.Report.From) {
			r.From = f.Report.From
		}
		r.Name = strings.TrimSpace(f.Report.Name)
		r.Signature = strings.TrimSpace(f.Report.Signature)
		if len(r.Name) > maxSenderNameLength || strings.ContainsFunc(r.Name, unicode.IsControl) {
			c.errorf("$.report.name", "use the name of your organization or its abuse desk", "the name is longer than %d bytes or contains control characters", maxSenderNameLength)
		}
		if len(r.Signature) > maxSignatureLength {
			c.errorf("$.report.signature", "shorten it to a few lines of contact details", "the signature is longer than %d bytes", maxSignatureLength)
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
		c.errorf("$.abuseipdb", "set key_file to a file that contains your API key, such as /etc/mxshield/abuseipdb.key", "key_file is missing")
	case !filepath.IsAbs(key):
		c.errorf("$.abuseipdb.key_file", "use the absolute path of a file that contains the API key, not the key itself", "not an absolute path") // the error omits the value, which may be the API key itself
	}
}

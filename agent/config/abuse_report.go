package config

import (
	"path/filepath"
	"strings"
	"unicode"
)

// This file validates the two sections that set up reports about attackers: mail to the abuse contact of the attacker's
// network, and submissions to the AbuseIPDB service.
//
//	report: {from: abuse@example.org, name: Example Hosting}
//	abuseipdb: {key_file: /etc/mxshield/abuseipdb.key, report: true}

// Report holds the sender identity for abuse reports.
type Report struct {
	From      string `yaml:"from"` // address for replies and bounces; no reports are sent if empty
	Name      string `yaml:"name"`
	Signature string `yaml:"signature"`
}

// AbuseIPDB holds the settings of the AbuseIPDB account.
type AbuseIPDB struct {
	KeyFile string `yaml:"key_file"` // path of the API key file; empty if there is no account
	Report  bool   `yaml:"report"`   // whether to report the sources that this host blocks
}

// These constants limit the text that is included in every abuse report, in bytes.
const (
	maxSenderNameLength = 100
	maxSignatureLength  = 1000
)

// checkReport validates the report section, which is nil if the file has none. report.from defaults to the contact key
// if that is an email address, so checkTellBlocked must have run.
func (c *checker) checkReport(raw *Report) {
	report := &c.cfg.Report
	if isMailAddress(c.cfg.TellBlocked.Contact) {
		report.From = c.cfg.TellBlocked.Contact
	}
	if raw == nil {
		return
	}

	if raw.From != "" && c.checkMailAddress("report.from", raw.From) {
		report.From = raw.From
	}

	report.Name = strings.TrimSpace(raw.Name)
	if len(report.Name) > maxSenderNameLength || strings.ContainsFunc(report.Name, unicode.IsControl) {
		c.errorf("report.name", "use the name of your organization or its abuse desk",
			"the name is longer than %d bytes or contains control characters", maxSenderNameLength)
	}

	report.Signature = strings.TrimSpace(raw.Signature)
	if len(report.Signature) > maxSignatureLength {
		c.errorf("report.signature", "shorten it to a few lines of contact details",
			"the signature is longer than %d bytes", maxSignatureLength)
	}
}

// checkAbuseIPDB validates the abuseipdb section.
func (c *checker) checkAbuseIPDB(raw *AbuseIPDB) {
	if raw == nil {
		return
	}
	c.cfg.AbuseIPDB = *raw

	switch {
	case raw.KeyFile == "":
		c.errorf("abuseipdb",
			"set key_file to a file that contains your API key, such as /etc/mxshield/abuseipdb.key",
			"key_file is missing")
	case !filepath.IsAbs(raw.KeyFile):
		// The error omits the value, which may be the API key itself.
		c.errorf("abuseipdb.key_file",
			"use the absolute path of a file that contains the API key, not the key itself",
			"not an absolute path")
	}
}

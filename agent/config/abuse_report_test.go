package config

import (
	"strings"
	"testing"
)

// The sender of reports is report.from, or else the contact if that is an email address.
func TestParseAbuseReportSettings(t *testing.T) {
	for src, want := range map[string]string{
		"report: {from: abuse@example.org}\ncontact: help@example.org": "abuse@example.org",
		"contact: help@example.org":                                    "help@example.org",
		"contact: https://example.org/help":                            "",
		"report: {name: Example}":                                      "",
	} {
		cfg := mustParse(t, src+"\n")
		if cfg.Report.From != want {
			t.Errorf("Parse(%q): Report.From = %q, want %q", src, cfg.Report.From, want)
		}
		if got := cfg.Notify.MailServer(); got != defaultSMTPAddr {
			t.Errorf("Parse(%q): MailServer() = %q, want %q", src, got, defaultSMTPAddr)
		}
	}
}

func TestParseMailServerAndAbuseIPDB(t *testing.T) {
	cfg := mustParse(t, `report: {from: abuse@example.org}
notify: {smtp: 'mail.example.org:25'}
abuseipdb: {key_file: /etc/KEY}
`)
	if got, want := cfg.Notify.MailServer(), "mail.example.org:25"; got != want {
		t.Errorf("with notify.smtp, MailServer() = %q, want %q", got, want)
	}
	if want := (AbuseIPDB{KeyFile: "/etc/KEY"}); cfg.AbuseIPDB != want {
		t.Errorf("AbuseIPDB = %+v, want %+v", cfg.AbuseIPDB, want)
	}
}

// The errors must not quote the key file, in case the key itself was written there.
func TestParseRejectsInvalidAbuseReportSettings(t *testing.T) {
	const secret = "KEY"
	longSignature := strings.Repeat("x", maxSignatureLength+1)
	for src, want := range map[string]string{
		`report: {from: "a@example.org\r\nBcc: b@example.org"}`: "invalid email address",
		`report: {from: a@example.org, name: "x\r\nBcc: y"}`:    "contains control characters",
		"report: {signature: " + longSignature + "}":            "is longer than",
		"abuseipdb: {report: true}":                             "key_file is missing",
		"abuseipdb: {key_file: KEY}":                            "not an absolute path",
	} {
		wantErrorWithoutSecret(t, src+"\n", want, secret)
	}
}

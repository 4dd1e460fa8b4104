package config

import (
	"strings"
	"testing"
)

func TestParseAbuseReportSettings(t *testing.T) {
	for src, want := range map[string]string{
		"report: {from: abuse@example.org}\ncontact: help@example.org": "abuse@example.org",
		"contact: help@example.org":                                    "help@example.org",
		"contact: https://example.org/help":                            "",
		"report: {name: Example}":                                      "",
	} {
		if c, err := Parse("f", []byte(src+"\n")); err != nil || c.Report.From != want || c.Notify.MailServer() != defaultSMTPAddr {
			t.Errorf("%s: %v %+v", src, err, c)
		}
	}
	c, err := Parse("f", []byte("report: {from: abuse@example.org}\nnotify: {smtp: 'mail.example.org:25'}\nabuseipdb: {key_file: /etc/KEY}\n"))
	if err != nil || c.Notify.MailServer() != "mail.example.org:25" || c.AbuseIPDB != (AbuseIPDB{KeyFile: "/etc/KEY"}) {
		t.Errorf("%v %+v", err, c)
	}
	for src, want := range map[string]string{
		`report: {from: "a@example.org\r\nBcc: b@example.org"}`:  "invalid email address",
		`report: {from: a@example.org, name: "x\r\nBcc: y"}`:     "contains control characters",
		"report: {signature: " + strings.Repeat("x", 1001) + "}": "is longer than",
		"abuseipdb: {report: true}":                              "key_file is missing",
		"abuseipdb: {key_file: KEY}":                             "not an absolute path",
	} {
		if _, err := Parse("f", []byte(src+"\n")); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "KEY") {
			t.Errorf("%.100s: %v", src, err)
		}
	}
}

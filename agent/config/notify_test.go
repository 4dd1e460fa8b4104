package config

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParseNotifySection(t *testing.T) {
	cfg := mustParse(t, `notify:
  mail: [a@example.org, b@example.org]
  webhook: 'https://chat.example.org/hooks/KEY'
  command: /bin/true
`)
	want := Notify{
		Mail:    []string{"a@example.org", "b@example.org"},
		SMTP:    "127.0.0.1:25",
		Webhook: "https://chat.example.org/hooks/KEY",
		Command: "/bin/true",
	}
	if diff := cmp.Diff(want, cfg.Notify); diff != "" {
		t.Errorf("notify section mismatch (-want +got):\n%s", diff)
	}
}

// The errors must not reveal KEY, which stands for a secret in a webhook URL.
func TestParseRejectsInvalidNotifySection(t *testing.T) {
	for src, want := range map[string]string{
		"{mail: ['A <a@example.org>']}":   "notify.mail[0]: invalid email address \"A <a@example.org>\"",
		"{mail: [a@example.org, nobody]}": "notify.mail[1]: invalid email address \"nobody\"",

		"{mail: ['ä@example.org']}":                        "invalid email address",
		`{mail: ["a@example.org\r\nBcc: b@example.org"]}`:  "invalid email address",
		"{mail: [a@example.org, a@example.org]}":           "duplicate recipient",
		"{mail: [a@example.org], smtp: mail.example.org}":  "invalid mail server address",
		"{smtp: 'mail.example.org:25'}":                    "no effect without recipients",
		"{webhook: 'ftp://user:KEY@chat.example.org/KEY'}": "invalid webhook URL",
		"{webhook: 'https://chat.example.org/%zzKEY'}":     "invalid webhook URL",
		"{command: 'page-me --loud'}":                      "is not an absolute path",

		"{mail: [" + strings.Repeat("a@example.org, ", maxNotifyRecipients) + "a]}": "too many recipients",
	} {
		wantErrorWithoutSecret(t, "notify: "+src+"\n", want, "KEY")
	}
}

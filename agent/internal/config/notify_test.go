package config

import (
	"reflect"
	"strings"
	"testing"
)

func TestParseNotifySection(t *testing.T) {
	c, err := Parse("f", []byte("notify: {mail: [a@example.org, b@example.org], webhook: 'https://chat.example.org/hooks/KEY', command: /bin/true}\n"))
	want := Notify{
		Mail:    []string{"a@example.org", "b@example.org"},
		SMTP:    "127.0.0.1:25",
		Webhook: "https://chat.example.org/hooks/KEY",
		Command: "/bin/true",
	}
	if err != nil || !reflect.DeepEqual(c.Notify, want) {
		t.Errorf("%v %+v", err, c)
	}
	for src, want := range map[string]string{
		"{mail: ['A <a@example.org>']}":                                             "notify.mail[0]: invalid email address \"A <a@example.org>\"",
		"{mail: [a@example.org, nobody]}":                                           "notify.mail[1]: invalid email address \"nobody\"",
		"{mail: ['ä@example.org']}":                                                 "invalid email address",
		`{mail: ["a@example.org\r\nBcc: b@example.org"]}`:                           "invalid email address",
		"{mail: [a@example.org, a@example.org]}":                                    "duplicate recipient",
		"{mail: [a@example.org], smtp: mail.example.org}":                           "invalid mail server address",
		"{smtp: 'mail.example.org:25'}":                                             "no effect without recipients",
		"{webhook: 'ftp://user:KEY@chat.example.org/KEY'}":                          "invalid webhook URL",
		"{webhook: 'https://chat.example.org/%zzKEY'}":                              "invalid webhook URL",
		"{command: 'page-me --loud'}":                                               "is not an absolute path",
		"{mail: [" + strings.Repeat("a@example.org, ", maxNotifyRecipients) + "a]}": "too many recipients",
	} {
		if _, err := Parse("f", []byte("notify: "+src+"\n")); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "KEY") {
			t.Errorf("%.100s: %v", src, err)
		}
	}
}

package config

import (
	"reflect"
	"strings"
	"testing"
)

func TestParseNotifySection(t *testing.T) {
	c, err := Parse("f", []byte("notify: {mail: [a@example.org, b@example.org], webhook: 'https://chat.example.org/hooks/KEY', command: /bin/true}\n"))
	want := Notify{Mail: []string{"a@example.org", "b@example.org"}, SMTP: "127.0.0.1:25", Webhook: "https://chat.example.org/hooks/KEY", Command: "/bin/true"}
	if err != nil || !reflect.DeepEqual(c.Notify, want) {
		t.Errorf("%v %+v", err, c)
	}
	for src, want := range map[string]string{
		"{mail: ['A <a@example.org>']}":                                             "notify.mail[0]: \"A <a@example.org>\" is no mail address",
		"{mail: [a@example.org, nobody]}":                                           "notify.mail[1]: \"nobody\" is no mail address",
		"{mail: ['ä@example.org']}":                                                 "is no mail address",
		`{mail: ["a@example.org\r\nBcc: b@example.org"]}`:                           "is no mail address",
		"{mail: [a@example.org, a@example.org]}":                                    "stands there twice",
		"{mail: [a@example.org], smtp: mail.example.org}":                           "is no place of a mail server",
		"{smtp: 'mail.example.org:25'}":                                             "nobody gets any",
		"{webhook: 'ftp://user:KEY@chat.example.org/KEY'}":                          "this is no URL of a webhook",
		"{webhook: 'https://chat.example.org/%zzKEY'}":                              "this is no URL of a webhook",
		"{command: 'page-me --loud'}":                                               "is no path",
		"{mail: [" + strings.Repeat("a@example.org, ", maxNotifyRecipients) + "a]}": "are too many",
	} {
		if _, err := Parse("f", []byte("notify: "+src+"\n")); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "KEY") {
			t.Errorf("%.100s: %v", src, err)
		}
	}
}

package config

import "testing"

func TestParseResponderSettings(t *testing.T) {
	for text, want := range map[string]TellBlocked{
		"":                    {},
		"tell_blocked: off\n": {},
		"tell_blocked: on\ncontact: https://example.org/mail\n": {Enabled: true, Contact: "https://example.org/mail"},
	} {
		c, err := Parse("f", []byte(text))
		if err != nil || c.TellBlocked != want {
			t.Errorf("%q: %v, %+v", text, err, c)
		}
	}
}

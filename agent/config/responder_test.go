package config

import "testing"

func TestParseResponderSettings(t *testing.T) {
	for text, want := range map[string]TellBlocked{
		"":                    {},
		"tell_blocked: off\n": {},
		"tell_blocked: on\ncontact: https://example.org/mail\n": {Enabled: true, Contact: "https://example.org/mail"},
	} {
		if got := mustParse(t, text).TellBlocked; got != want {
			t.Errorf("Parse(%q): TellBlocked = %+v, want %+v", text, got, want)
		}
	}
}

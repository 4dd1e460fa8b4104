package maillog

import "testing"

func TestCustomLoginFields(t *testing.T) {
	for fields, want := range map[string]string{
		"user=<anna>, method=PLAIN, rip=192.0.2.7, lport=993, TLS, session=<s>":             "192.0.2.7",
		"user=<anna>, method=PLAIN, rip=192.0.2.7, rport=40112, lport=993, mpid=9, TLS":     "192.0.2.7",
		"user=<anna>, method=PLAIN, rip=192.0.2.7, TLS, port=993, session=s":                "192.0.2.7",
		"user=<anna>, method=PLAIN, rip=192.0.2.7, lport=993, lip=192.0.2.25, TLS":          "192.0.2.7",
		"user=<anna>, method=PLAIN, rip=192.0.2.7:40112, lip=192.0.2.25:993, TLS":           "192.0.2.7",
		"user=<anna>, method=PLAIN, rip=2001:db8::7:40112, TLS":                             "2001:db8::7",
		"user=<anna>, method=PLAIN, rip=[2001:db8::7]:993, TLS":                             "2001:db8::7",
		"user=<anna>, method=PLAIN, rip=2001:db8::7:993, TLS":                               "2001:db8::7:993",
		"user=anna, method=PLAIN, rip=192.0.2.7, lip=192.0.2.25, TLS, session=<s>":          "192.0.2.7",
		"method=PLAIN, user=<anna>, rip=192.0.2.7, lip=192.0.2.25":                          "192.0.2.7",
		"rip=192.0.2.7, lip=192.0.2.25, user=<anna>, method=PLAIN, TLS":                     "192.0.2.7",
		"rip=2001:db8::7, lport=993, lip=2001:db8::25, method=PLAIN, user=anna":             "2001:db8::7",
		"user=anna, rport=40112, method=PLAIN, rip=192.0.2.7, lip=192.0.2.25, TLS, mpid=95": "192.0.2.7",
	} {
		for head, kind := range map[string]Kind{
			"Login":     AuthSuccess,
			"Logged in": AuthSuccess,
			failedOnce:  AuthFailure,
			"Login aborted: Logged out (auth failed, 1 attempts in 2 secs) (auth_failed)": AuthFailure,
		} {
			line := withHeader("dovecot: imap-login: " + head + ": " + fields)
			e := wantEvent(t, New(Options{}), line, kind)
			if e.Source.String() != want || string(e.Login) != "anna" {
				t.Errorf("Parse(%q): got %q from %s, want anna from %s", line, e.Login, e.Source, want)
			}
		}
	}
}

// A client that chooses a short port must not move its address into another network.
func TestShortPortIsNoPartOfIPv6Address(t *testing.T) {
	p := New(Options{})
	const start = "dovecot: imap-login: Login: user=<anna>, method=PLAIN, rip="
	wantEvent(t, p, withHeader(start+"192.0.2.7:40112, TLS"), AuthSuccess)

	e := wantEvent(t, p, withHeader(start+"2001:db8::a:b:c:d:1025, TLS"), AuthSuccess)
	if want := "2001:db8::a:b:c:d"; e.Source.String() != want {
		t.Errorf("Source = %s, want %s", e.Source, want)
	}
}

func TestLoginNameCannotForgeAddressInCustomFields(t *testing.T) {
	for _, fields := range []string{
		"user=<x>, rip=198.51.100.9, lport=993, session=<x>, method=PLAIN, rip=192.0.2.7, lport=993, TLS",
		"user=x, rip=198.51.100.9:1, method=PLAIN, rip=192.0.2.7:40112, lip=192.0.2.25:993",
		"user=<x, rip=198.51.100.9, lport=993>, method=PLAIN, remote=192.0.2.7",
		"user=<x, rip=198.51.100.9, session=<x>, 192.0.2.7",
		"user=x, rip=198.51.100.9, lport=993, method=PLAIN, remote=192.0.2.7",
		"rip=192.0.2.7, user=x, rip=198.51.100.9, lport=993",
		"rip=192.0.2.7, user=<x, rip=198.51.100.9, lport=993, lip=x>",
	} {
		var e Event
		line := withHeader("dovecot: imap-login: " + failedOnce + ": " + fields)
		if New(Options{}).Parse([]byte(line), corpusRef, &e) && e.Source.String() != "192.0.2.7" {
			t.Errorf("Parse(%q): Source = %s, want 192.0.2.7 or no event", line, e.Source)
		}
	}
}

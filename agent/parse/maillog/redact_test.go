package maillog

import (
	"bytes"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestRedactMasksAddressesAndPasswords(t *testing.T) {
	tests := []struct{ line, want string }{
		// Addresses and login names.
		{"from=<alice@example.org> to=<b@example.net>", "from=<a***@example.org> to=<b***@example.net>"},
		{"F=alice@example.org P=esmtp", "F=a***@example.org P=esmtp"},
		{"<bounce-alice=example.com@lists.example.org>", "<b***@lists.example.org>"},
		{`<"alice smith"@example.org>`, `<"a***"@example.org>`},
		{"sasl_username=alice, sasl_sender=bob@example.org", "sasl_username=a***, sasl_sender=b***@example.org"},
		{"übung@example.org", "ü***@example.org"},

		// Unprintable characters.
		{"\x1b[31mred\x07", `\x1b[31mred\x07`},
		{"a\xffb", `a\xffb`},
		{"\u202eevil\u2028", `\u{202e}evil\u{2028}`},
		{"no address here\r\n", "no address here"},
		{"", ""},

		// Passwords.
		{`cmd: AUTH PLAIN AGpvZQBwdw== joe@example.org`, `cmd: AUTH PLAIN *** j***@example.org`},
		{`"AUTH LOGIN am9l" given password: a)b`, `"AUTH LOGIN *** given password: ***`},
		{`SMTP syntax error in "hunter2!" H=[192.0.2.1]`, `SMTP syntax error in "***" H=[192.0.2.1]`},
		{`too many unrecognized commands (last was "cHc=")`, `too many unrecognized commands (last was "***")`},
		{`msg="502 ESMTP command error",cmd: C2VJCMV0LTE=`, `msg="502 ESMTP command error",cmd: ***`},
		{`failed-command command="auth plain AGpvZQBwdw== x"`, `failed-command command="auth plain *** x"`},
		{
			`SMTP syntax error in "c2VjcmV0LTE=" H=(x) [192.0.2.1] unrecognized command`,
			`SMTP syntax error in "***" H=(x) [192.0.2.1] unrecognized command`,
		},
		{
			`after AUTH from x[192.0.2.1]: am9lQGV4\r\nZ3LDvMOfZQ==\r\n`,
			`after AUTH from x[192.0.2.1]: ***\r\n***\r\n`,
		},

		// Text that only looks like a password.
		{`SMTP syntax error in "GET / HTTP/1.1" H=[192.0.2.1]`, `SMTP syntax error in "GET / HTTP/1.1" H=[192.0.2.1]`},
		{`SASL LOGIN authentication failed: UGFzc3dvcmQ6`, `SASL LOGIN authentication failed: UGFzc3dvcmQ6`},
	}
	for _, tt := range tests {
		if got := Redact([]byte(tt.line)); got != tt.want {
			t.Errorf("Redact(%q) = %q, want %q", tt.line, got, tt.want)
		}
	}
}

func TestRedactShortensLongLine(t *testing.T) {
	got := Redact(bytes.Repeat([]byte("x y "), 200))
	if n := utf8.RuneCountInString(got); n != 300 || !strings.HasSuffix(got, "…") {
		t.Errorf("Redact of a long line = %q (%d characters), want 300 that end in an ellipsis", got, n)
	}
}

func FuzzRedact(f *testing.F) {
	f.Add([]byte("from=<alice@example.org> \x1b[31m \xff \u202e"))
	f.Add([]byte(`"a b"@x "@ @@ <@> sasl_username=bob, sasl_username=`))
	f.Add(bytes.Repeat([]byte("a@"), 2000))

	f.Fuzz(func(t *testing.T, line []byte) {
		got := Redact(line)
		if !utf8.ValidString(got) || utf8.RuneCountInString(got) > 300 {
			t.Errorf("Redact(%q) = %q, want at most 300 valid characters", line, got)
		}

		for i := range len(got) {
			if got[i] < ' ' || got[i] == 0x7f {
				t.Errorf("Redact(%q) = %q, want no control byte", line, got)
			}
			// No letter or digit may directly precede an @, because a masked local part ends in ***.
			if got[i] == '@' && i > 0 && isAlnum(got[i-1]) {
				t.Errorf("Redact(%q) = %q, want each local part masked", line, got)
			}
		}
	})
}

func TestMaskLoginMasksWholeValues(t *testing.T) {
	for _, tt := range []struct{ line, login, want string }{
		{"user=<bob>, method=PLAIN", "bob", "user=<b***>, method=PLAIN"},
		{"535 Incorrect authentication data (set_id=bob)", "bob", "535 Incorrect authentication data (set_id=b***)"},
		{"LOGIN FAILED, user=bob, ip=[192.0.2.1]", "bob", "LOGIN FAILED, user=b***, ip=[192.0.2.1]"},
		{"pam(bob,192.0.2.1): failed for user bob", "bob", "pam(b***,192.0.2.1): failed for user b***"},
		{"imap-login: user=<login>, host=login.example", "login", "imap-login: user=<l***>, host=login.example"},
		{"user=<bob@example.org>", "bob@example.org", "user=<bob@example.org>"}, // Redact masks it
		{"user=<>", "", "user=<>"},
	} {
		if got := string(MaskLogin([]byte(tt.line), []byte(tt.login))); got != tt.want {
			t.Errorf("MaskLogin(%q, %q) = %q, want %q", tt.line, tt.login, got, tt.want)
		}
	}
}

package format

import (
	"strings"
	"testing"
)

// Clients choose parts of a line, so a pattern must find the real client, 192.0.2.1, or not match at all. The address
// 198.51.100.9 is forged. A line longer than maxUntruncatedLen may have lost its end.
func TestPatternMatch(t *testing.T) {
	const (
		fromStart = "rejected {ip}: no such user {recipient}"
		fromEnd   = "login failed for {login} from {ip}"
		quoted    = `user "{login}" from {ip}: {text}`
		word      = "user=<{login:word}> ip={ip} {text}"

		escapesAll  = "\nescapes all\n" + `sample with \\`
		twoPatterns = "rejected {text} from {ip}\nauth_failure gw: rejected {ip}: {text}"
	)
	for _, tt := range []struct {
		name, pattern, line string
		want                string // the fields that are not empty; "" if the line must not match
	}{
		{"IPv4", fromStart, "rejected 192.0.2.1: no such user bob", "ip=192.0.2.1 to=bob"},
		{"IPv6 before a colon", fromStart, "rejected 2001:db8::1: no such user bob", "ip=2001:db8::1 to=bob"},
		{"brackets", fromStart, "rejected [2001:db8::1]: no such user bob", "ip=[2001:db8::1] to=bob"},
		{"tab for a space", fromStart, "rejected\t192.0.2.1: no such user bob", "ip=192.0.2.1 to=bob"},
		{"leading text", fromStart, "x rejected 192.0.2.1: no such user bob", ""},
		{"port", "from {ip}:{number} id {session} <{sender}>", "from 192.0.2.1:25 id a1 <x@y>", "ip=192.0.2.1 session=a1 from=x@y"},
		{"not a number", "from {ip} port {number}", "from 192.0.2.1 port x", ""},
		{"literal braces", `{"ip":"{ip}"}`, `{"ip":"192.0.2.1"}`, "ip=192.0.2.1"},
		{"read from the end", fromEnd, "login failed for anna from 192.0.2.1", "ip=192.0.2.1 login=anna"},
		{"address in the login", fromEnd, "login failed for a from 198.51.100.9 from 192.0.2.1", "ip=192.0.2.1 login=a from 198.51.100.9"},
		{"trailing text", fromEnd, "login failed for anna from 192.0.2.1 x", ""},
		{"possibly truncated", fromEnd, "login failed for " + strings.Repeat("a", maxUntruncatedLen) + " from 198.51.100.9", ""},
		{"address in quotes", quoted, `user "a\" from 198.51.100.9: " from 192.0.2.1: no`, ""},
		{"unescaped backslash before a quote", quoted, `user "a\\" from 198.51.100.9: " from 192.0.2.1: no`, ""},
		{"unescaped backslash before another field", quoted, `user "a\" helo=" from 198.51.100.9: " from 192.0.2.1: no`, ""},
		{"escaped quote", quoted, `user "a\"b" from 192.0.2.1: no`, `ip=192.0.2.1 login=a\"b`},
		{"escaped backslash", quoted + escapesAll, `user "a\\\" from 198.51.100.9: \\" from 192.0.2.1: no`, `ip=192.0.2.1 login=a\\\" from 198.51.100.9: \\`},
		{"text after the colon of IPv4", "from {ip}:{login}", "from 192.0.2.1:1.2:a", "ip=192.0.2.1 login=1.2:a"},
		{"text after the colon of IPv6", "from {ip}:{login}", "from 2001:db8::1:a:b:c:d:x", ""},
		{"word", word, "user=<a@b> ip=192.0.2.1 x", "ip=192.0.2.1 login=a@b"},
		{"quoted text for a word", "user={login:word} ip={ip} {text}", `user="a ip=198.51.100.9 " ip=192.0.2.1 x`, ""},
		{"no-break spaces in a word", word, "user=<a>\u00a0ip=198.51.100.9\u00a0> ip=192.0.2.1 x", "ip=192.0.2.1 login=a>\u00a0ip=198.51.100.9\u00a0"},
		{"no-break spaces in an ID", "user={id} ip={ip} {text}", "user=a\u00a0ip=198.51.100.9\u00a0 ip=192.0.2.1 x", ""},
		{"no-break spaces", fromEnd, "login\u00a0failed for anna from\u00a0192.0.2.1", "ip=192.0.2.1 login=anna"},
		{"no-break space in the pattern", "from\u00a0{ip}", "from 192.0.2.1", "ip=192.0.2.1"},
		{"color codes", fromEnd, "#033[31mlogin failed?[0m for ^[[1manna from 192.0.2.1\x1b[m", "ip=192.0.2.1 login=anna"},
		{"color codes in a truncated line", fromEnd, "login failed for a" + strings.Repeat("#033[m", 150) + " from 198.51.100.9", ""},
		{"transaction number", "[{session}.{number}] to {recipient}", "[7D0C-11.2] to bob", "session=7D0C-11 to=bob"},
		{"anchors at both ends", "{session}: login of {login} from {ip}", "a1: login of a from b from 192.0.2.1", "ip=192.0.2.1 session=a1 login=a from b"},
		{"ID after an equals sign", "user={login} remote={ip} cid={id}", "user=a remote=192.0.2.1 cid=1f", "ip=192.0.2.1 login=a"},
		{"second pattern", twoPatterns, "rejected 192.0.2.1: x", "ip=192.0.2.1"},
		{"patterns that disagree", twoPatterns, "rejected 192.0.2.1: x from 198.51.100.9", ""},
		{"patterns that may disagree", twoPatterns, "rejected 198.51.100.9: " + strings.Repeat("a", maxUntruncatedLen), ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			patterns := Patterns(mustRead(t, "x", "auth_failure gw: "+tt.pattern).patterns)

			var m Match
			ok := patterns.Match([]byte(tt.line), &m)
			if want := tt.want != ""; ok != want {
				t.Errorf("Match(%q) = %t, want %t", tt.line, ok, want)
			}
			if got := describeFields(&m); got != tt.want {
				t.Errorf("Match(%q) finds %q, want %q", tt.line, got, tt.want)
			}
		})
	}
}

// describeFields lists the fields of a match that are not empty.
func describeFields(m *Match) string {
	names := []string{"ip", "session", "login", "to", "from"}
	var fields []string
	for i, value := range [][]byte{m.IP, m.Session, m.Login, m.To, m.From} {
		if len(value) > 0 {
			fields = append(fields, names[i]+"="+string(value))
		}
	}
	return strings.Join(fields, " ")
}

// TestHintLeadsToWorkingPattern checks the hint for a typical first attempt, and the pattern that follows from it.
func TestHintLeadsToWorkingPattern(t *testing.T) {
	for _, tt := range []struct{ program, attempt, hint, working, line string }{
		{
			program: "mox",
			attempt: "username={login} remote={ip} cid={text}",
			hint:    "`username={login}` before the address, or `cid={text}` after it",
			working: "username={login} remote={ip} cid={id} delta={word}",
			line:    "username=bob remote=192.0.2.1 cid=1f delta=1.2ms",
		},
		{
			program: "chasquid",
			attempt: "{id} from={sender} queued ip={ip}:{number} to={text}",
			hint:    "`from={sender}` before the address",
			working: "{id} from={sender:word} queued ip={ip}:{number} to={text}",
			line:    "Qh9 from=x@example.net queued ip=192.0.2.1:4 to=[a@example.org b@example.org]",
		},
		{
			program: "Zimbra",
			attempt: "WARN  [{text}] [ip={ip};] security - cmd=Auth; account={login}; {text}",
			hint:    "`[{text}` before the address",
			working: "WARN  [{word}] [ip={ip};] security - cmd=Auth; account={login}; {text}",
			line:    "WARN  [qtp1-9:https://mx1/service/soap] [ip=192.0.2.1;] security - cmd=Auth; account=bob; protocol=soap;",
		},
	} {
		_, errs := Read("x", "auth_failure gw: "+tt.attempt, testKinds)
		if len(errs) != 1 {
			t.Fatalf("%s: the first attempt has %d errors, want 1", tt.program, len(errs))
		}
		for _, want := range []string{tt.hint, "{word}"} {
			if !strings.Contains(errs[0].Hint, want) {
				t.Errorf("%s: the hint is %q, want it to contain %q", tt.program, errs[0].Hint, want)
			}
		}

		var m Match
		patterns := Patterns(mustRead(t, "x", "auth_failure gw: "+tt.working).patterns)
		if !patterns.Match([]byte(tt.line), &m) || string(m.IP) != "192.0.2.1" {
			t.Errorf("%s: the corrected pattern finds the address %q, want 192.0.2.1", tt.program, m.IP)
		}
	}
}

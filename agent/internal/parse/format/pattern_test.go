package format

import (
	"strings"
	"testing"
)

func TestPatternMatch(t *testing.T) {
	const (
		fromStart = "rejected {ip}: no such user {recipient}"
		fromEnd   = "login failed for {login} from {ip}"
		quoted    = `user "{login}" from {ip}: {text}`
	)
	for _, c := range []struct {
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
		{"address in quotes", quoted, `user "a\" from 198.51.100.9: " from 192.0.2.1: no`, `ip=192.0.2.1 login=a\" from 198.51.100.9: `},
	} {
		t.Run(c.name, func(t *testing.T) {
			var f Match
			ok := Patterns(mustRead(t, "x", "auth_failure gw: "+c.pattern).patterns).Match([]byte(c.line), &f)
			var fields []string
			for i, value := range [][]byte{f.IP, f.Session, f.Login, f.To, f.From} {
				if len(value) > 0 {
					fields = append(fields, []string{"ip", "session", "login", "to", "from"}[i]+"="+string(value))
				}
			}
			if got := strings.Join(fields, " "); ok != (c.want != "") || got != c.want {
				t.Errorf("got %v, %q; want %q", ok, got, c.want)
			}
		})
	}
}

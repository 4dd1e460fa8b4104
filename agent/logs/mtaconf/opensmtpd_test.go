package mtaconf

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestOpenSMTPDRelayHosts(t *testing.T) {
	relay := func(clients string) string { return "match from src " + clients + " for any action \"out\"\n" }
	reject := func(clients string) string { return "match from src " + clients + " for any reject\n" }
	const one, two = "192.0.2.1/32", "192.0.2.1/32 192.0.2.2/32"
	const database = "table spam db:/etc/spam.db\n"

	for _, tt := range []struct{ name, config, want, note string }{
		{"list of lines", "table t {\n 192.0.2.1, # web }\n\n 192.0.2.2\n}\n" + relay("<t>"), two, ""},
		{"list of lines in a rule", relay("{ 192.0.2.1\n192.0.2.2 }"), two, ""},
		{"list of excluded lines", reject("{ 192.0.2.0\n192.0.2.3 }") + relay("192.0.2.0/30"), two, ""},
		{"long list", relay("{" + strings.Repeat("192.0.2.1\n", 20_000) + "192.0.2.2}"), two, ""},
		{"quoted number sign", "table t { a = \"b#c\",\n d = 'e#f' }\n" + relay("192.0.2.1"), one, ""},
		{"quoted brace", "action a mda \"tr '{' \\\" #\"\n" + relay("192.0.2.1"), one, ""},
		{"no spaces", "table t{192.0.2.1,192.0.2.2}\nmatch from src<t>for any action out", two, ""},
		{"macros", "a=\"192.0.2.1\"\nb = \"{ 192.0.2.2 }\"\n" + relay("$a") + relay("$b"), two, ""},
		{"short network", relay("{ 192.0.2/25, 198.18/15 }"), "192.0.2.0/25 198.18.0.0/15", ""},
		{"IPv6", relay(`{ IPv6:2001:db8::2, "[ipv6:2001:db8::3]" }`), "2001:db8::2/127", ""},
		{"this host", relay("{ local, 192.0.2.1 }"), one, ""},
		{"rule with a login", "match from src web auth for any action out", "", ""},
		{"rule for a domain", "match from src web for domain a.example action out", "", ""},
		{"database after the last host", database + relay("192.0.2.1") + reject("<spam>"), one, ""},
		{"large table of recipients", "table t file:/etc/large\nmatch from any for rcpt-to <t> action a\n" +
			relay("192.0.2.1"), one, ""},
		{"rejected table", "table t { 192.0.2.2 }\n" + reject("<t>") + relay("<t>") + relay("192.0.2.1"), one, ""},

		{"name", relay("{ web.example.org, 192.0.2.1 }"), one, `"web.example.org", which is not an IP address`},
		{"name in a file", "table t file:/etc/hosts.txt\n" + relay("<t>"), one, `line 3 of "/etc/hosts.txt"`},
		{"wide network", relay("{ 0.0.0.0/0, 192.0.2.1 }"), one, "too wide"},
		{"undefined macro", relay("$web"), "", `"$web"`},
		{"undefined table", relay("<web>"), "", `"<web>"`},
		{"database", database + relay("<spam>") + relay("192.0.2.1"), one, `the table "spam"`},
		{"excluded database", database + reject("<spam>") + relay("192.0.2.1"), "", "all later entries"},
		{"large file", "table t \"/etc/large\"\n" + relay("<t>"), "", "8 MB or more"},
		{"missing file", "table t file:/etc/none\n" + relay("<t>"), "", `all of "/etc/none": no such file`},
		{"missing include", "include \"/etc/none\"\n" + relay("192.0.2.1"), one, `all of "/etc/none"`},
		{"regular expression", relay(`regex "^192"`), "", "more than the client's address"},
		{"PTR name", "match from rdns web.example.org for any action out", "", "more than the client's address"},
		{"other condition", relay("192.0.2.1 tls"), "", "more than the client's address"},
		{"unclosed list", relay("192.0.2.1") + "table t { 192.0.2.2\n" + relay("<t>"), one, "never closed"},
		{"unclosed first list", "table t { 192.0.2.2\n" + relay("{ 192.0.2.1 }"), "", "a list in"},
		{"unclosed quote", relay("192.0.2.1") + "table t { '192.0.2.2 }\n", one, "a quoted text in"},
	} {
		files := map[string]string{"/etc/smtpd.conf": tt.config, "/etc/hosts.txt": "# web\n192.0.2.1\nweb\n"}
		if strings.Contains(tt.config, "/etc/large") {
			files["/etc/large"] = commentOfSize(maxTableSize)
		}
		wantRelayHosts(t, tt.name, hostWithServer(t, maillog.OpenSMTPD, files), tt.want, tt.note)
	}
}

func TestOpenSMTPDTableIsReadOnceForAllRules(t *testing.T) {
	const entries, rules = 200, 1000
	var table strings.Builder
	for i := range entries {
		fmt.Fprintf(&table, "192.0.2.%d\n", i)
	}
	const rulePair = "match from src <t> for any action a\nmatch from any for domain <t> action a\n"
	opts := hostWithServer(t, maillog.OpenSMTPD, map[string]string{
		"/etc/smtpd.conf": "table t file:/etc/t\n" + strings.Repeat(rulePair, rules),
		"/etc/t":          table.String(),
	})

	if list := openSMTPDRelayHosts(t.Context(), &opts); len(list.items) != entries || len(list.ignored) > 0 {
		t.Errorf("got %d hosts and ignored %q, want %d hosts", len(list.items), list.ignored, entries)
	}
	if names, ignored, _ := openSMTPDDomains(t.Context(), &opts); len(names) != entries || len(ignored) > 0 {
		t.Errorf("got %d domains and ignored %q, want %d domains", len(names), ignored, entries)
	}
}

package config

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestEmptyFileYieldsDefaults(t *testing.T) {
	for _, src := range []string{"", "\n", "# nothing\n", "---\n"} {
		c, err := Parse("f", []byte(src))
		if err != nil || !reflect.DeepEqual(c, Default()) {
			t.Errorf("%q: %v, %+v", src, err, c)
		}
	}
	path := filepath.Join(t.TempDir(), "none.yaml")
	if c, err := Read(path, false); err != nil || !reflect.DeepEqual(c, Default()) {
		t.Errorf("missing default file: %v", err)
	}
	var e *Error
	if _, err := Read(path, true); !errors.As(err, &e) || e.Hint == "" {
		t.Errorf("missing explicit file: got %v, want an error with a hint", err)
	}
}

// The first part of the installed sample config must hold the defaults, and the second part valid examples. Together
// they must cover every key.
func TestSampleConfigIsValidAndComplete(t *testing.T) {
	b, err := os.ReadFile("../../../ctl/manual/mxshield.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if c, err := Parse("sample", b); err != nil || !reflect.DeepEqual(c, Default()) {
		t.Errorf("unmodified sample: %v, %+v", err, c)
	}
	text := regexp.MustCompile(`(?m)^#([^ \n]| {2}[^ ])`).ReplaceAllString(string(b), "$1")
	defaults, examples, ok := strings.Cut(text, "# ---- Examples\n")
	c, err := Parse("defaults", []byte(defaults))
	if err != nil || !ok {
		t.Fatal(err)
	}
	c.Ports.Explicit = false // listing the ports explicitly leaves the IMAP and POP3 ports unprotected
	if !reflect.DeepEqual(c, Default()) {
		t.Errorf("the defaults section changes these keys: %q", c.ChangedKeys(Default()))
	}
	if c, err := Parse("examples", []byte(examples)); err != nil || len(c.Logs.Inputs) != 6 || c.Cluster == nil {
		t.Errorf("examples: %v, %+v", err, c)
	}
	forEachKey(reflect.TypeFor[rawConfig](), func(key string) {
		if !regexp.MustCompile(`[\n{ ]` + key + `:`).MatchString(text) {
			t.Errorf("key %s is missing from the sample", key)
		}
	})
}

// forEachKey calls visit for each YAML key of struct type s and its nested structs.
func forEachKey(s reflect.Type, visit func(string)) {
	for s.Kind() == reflect.Pointer || s.Kind() == reflect.Slice {
		s = s.Elem()
	}
	if s.Kind() != reflect.Struct {
		return
	}
	for f := range s.Fields() {
		if key, _, _ := strings.Cut(f.Tag.Get("yaml"), ","); key != "" {
			visit(key)
			forEachKey(f.Type, visit)
		}
	}
}

func TestParseFullConfig(t *testing.T) {
	c, err := Parse("f", []byte(`interfaces: [eth0, "ens*"]
attach: generic
ports: {mx: [25, 2525], submission: []}
logs:
  - {file: /var/log/mail.log, mta: postfix}
  - {journal: "postfix@-.service"}
block: {for: 1d, max: 1w, threshold: 50, half_life: 30m, ipv6_prefix: 56, private: true}
weights: {unknown_recipient: 5, pregreet: 0}
allow:
  - 192.0.2.0/24
  - 2001:db8::1
state: /tmp/s/state.db
socket: /tmp/s/sock
pins: /sys/fs/bpf/x
dry_run: true
`))
	if err != nil {
		t.Fatal(err)
	}
	w := Default().Weights
	w[maillog.UnknownRecipient], w[maillog.Pregreet] = 5, 0
	if c.Block.Duration != 24*time.Hour || c.Block.MaxDuration != 168*time.Hour || c.Weights != w || !c.DryRun || len(c.Logs.Inputs) != 2 ||
		len(c.Allow) != 2 || c.Allow[0].Line != 10 || c.Allow[1].Prefix.String() != "2001:db8::1/128" || len(c.Ports.Submission) != 0 || c.Ports.MX[1] != 2525 {
		t.Errorf("%+v", c)
	}
}

// Any half-life must apply exactly as written, and weights must accept rule names as well as event kinds.
func TestParseHalfLifeAndRuleWeights(t *testing.T) {
	for text, want := range map[string]time.Duration{"1h": time.Hour, "60m": time.Hour, "61m": 61 * time.Minute} {
		c, err := Parse("f", []byte("block: {half_life: "+text+"}\n"))
		if err != nil || c.Block.HalfLife != want {
			t.Errorf("half_life %s: %v, %v", text, err, c)
		}
	}
	c, err := Parse("f", []byte("weights: {unknown_recipient: 5, unknown-beside-good: 3, wrong-login: 0}\n"))
	if err != nil || c.Weights[maillog.UnknownRecipient] != 5 || !maps.Equal(c.RulePoints, map[string]float64{"unknown-beside-good": 3, "wrong-login": 0}) {
		t.Errorf("%v, %+v", err, c)
	}
	if keys := c.ChangedKeys(Default()); !slices.Equal(keys, []string{"weights"}) {
		t.Errorf("%q", keys)
	}
}

func TestParseLogInputs(t *testing.T) {
	c, err := Parse("f", []byte(`logs:
  - {file: /var/log/exim4/*log, mta: exim}
  - {syslog: "unixgram:/run/mxshield/log", users: [syslog, Debian-exim], group: adm}
  - {syslog: "udp:[::1]:5514"}
  - {journal: mail}
  - {docker: mail-server_1.x}
  - {stdin: true}
`))
	want := []Log{
		{File: "/var/log/exim4/*log", MTA: maillog.Exim},
		{Network: "unixgram", Syslog: "/run/mxshield/log", Users: []string{"syslog", "Debian-exim"}, Group: "adm"},
		{Network: "udp", Syslog: "[::1]:5514"}, {Journal: "mail"}, {Docker: "mail-server_1.x"}, {Stdin: true},
	}
	if err != nil || !reflect.DeepEqual(c.Logs.Inputs, want) || c.Logs.None {
		t.Errorf("%v, %+v", err, c)
	}
	for text, want := range map[string]bool{"logs: none\n": true, "dry_run: true\nlogs:  none # a router\n": true, "logs: none": true, "logs: []\n": false} {
		c, err := Parse("f", []byte(text))
		if err != nil || c.Logs.None != want || len(c.Logs.Inputs) > 0 {
			t.Errorf("%q: %v, %+v", text, err, c)
		}
	}
}

func TestErrorsHaveLineNumberAndHint(t *testing.T) {
	for _, c := range []struct {
		src      string
		line     int
		wantText string
	}{
		{"interfaces: [\n", 1, ""},
		{"\tattach: auto\n", 1, ""},
		{"attach: auto\nattach: native\n", 2, "already defined"},
		{"dry_run: maybe\n", 1, "expected true or false, got \"maybe\""},
		{"# x\nfoo: 1\n", 2, "unknown key \"foo\""},
		{"logs: nobody\n", 1, "not an absolute path"},
		{"logs: none\nfoo: 1\n", 2, "unknown key \"foo\""},
		{"logs: none\nlogs: [{stdin: true}]\n", 2, "already defined"},
		{"logs:\n  - {docker: /mail}\n", 2, "invalid container name"},
		{"logs:\n  - {docker: mail, journal: mail}\n", 2, "one of file, journal, docker"},
		{"logs: [{docker: mail}, {docker: mail}]\n", 1, "duplicate"},
		{"block:\n  fro: 1h\n", 2, "fro"},
		{"dns:\n  own: [192.0.2.1]\n", 2, "dns.lists is empty"},
		{"dns:\n  lists: [zen.spamhaus.org]\n  own: [192.0.2.1, 10.0.0.1]\n", 3, "not a public IP address"},
		{"dns:\n  lists: [zen.spamhaus.org]\n  own: [192.0.2.0/24, 192.0.2.7]\n", 3, "overlaps"},
		{"dns:\n  lists: [zen.spamhaus.org]\n  own: [192.0.0.0/18]\n", 3, "more than 8192"},
		{"dns:\n  lists: [zen.spamhaus.org]\n  own: [\"2001:db8::/50\"]\n", 3, "more than 8192"},
		{"dns:\n  lists: [zen.spamhaus.org]\n  own: [192.0.2.7]\n  own_hook: notify -x\n", 4, "not an absolute path"},
		{"dns:\n  lists: [zen.spamhaus.org]\n  own_hook: /bin/true\n", 3, "dns.own is empty"},
		{"account_hook: lock -x\n", 1, "not an absolute path"},
		{"own_domains:\n  - example.org\n  - EXAMPLE.org.\n", 3, "duplicate"},
		{"own_domains: [org]\n", 1, "top-level"},
		{"dns:\n  publish: {listen: \"127.0.0.1:5353\"}\n", 2, "invalid DNS name"},
		{"dns:\n  publish: {zone: org}\n", 2, "top-level"},
		{"dns:\n  publish: {known: org}\n", 2, "top-level"},
		{"dns:\n  publish: {zone: example.org, known: known.example.org}\n", 2, "overlap"},
		{"dns:\n  publish: {zone: bl.example.org, known: bl.example.org}\n", 2, "overlap"},
		{"dns:\n  lists: [\"known.example.org=127.0.0.3\"]\n  publish: {known: known.example.org}\n", 2, "serves"},
		{"dns:\n  publish:\n    zone: bl.example.org\n    listen: 127.0.0.1\n", 4, "invalid listen address"},
		{"dns:\n  publish: {zone: bl.example.org, listen: \"0.0.0.0:53\"}\n", 2, "clients is required"},
		{"dns:\n  publish: {zone: bl.example.org, clients: [0.0.0.0/0]}\n", 2, "wider than /8"},
		{"dns:\n  publish: {zone: bl.example.org, host: x}\n", 2, "host"},
		{"dns:\n  lists: [\"BL.example.org=127.0.0.2\"]\n  publish: {zone: bl.example.org}\n", 2, "serves"},
		{"traps: [a@example.org, nobody]\n", 1, "not a valid domain"},
		{"traps:\n  - a@example.org\n  - \"a b@example.org\"\n", 3, "invalid spamtrap"},
		{"traps: [\"*@example.org\"]\n", 1, "* is allowed only"},
		{"weights: {recipient: 1}\n", 1, "no weight"},
		{"limits: {syn_total: -5}\n", 1, "out of range"},
		{"limits:\n  syn_per_source: 1000001\n", 2, "out of range"},
		{"limits:\n  syn_total: 5\n  syn_per_source: 6\n", 3, "greater than syn_total"},
		{"limits: {flood: maybe}\n", 1, "expected auto or off"},
		{"tell_blocked: maybe\n", 1, "expected true or false"},
		{"tell_blocked: on\ncontact: Müller\n", 2, "invalid character"},
		{"contact: " + strings.Repeat("x", 151) + "\n", 1, "too long: 151 characters"},
		{"limits: {syn_total: many}\n", 1, "syn_total: expected a number, got a string"},
		{"limits: {syn: 5}\n", 1, "syn"},
		{"metrics: localhost:9725\n", 1, "metrics: invalid listen address \"localhost:9725\""},
		{"metrics: 127.0.0.1\n", 1, "invalid listen address"},
		{"metrics: 127.0.0.1:0\n", 1, "invalid listen address"},
		{"metrics: [9725]\n", 1, "metrics: expected a string, got a list"},
		{"allow:\n  - 192.0.2.1\n  - spf:org\n", 3, "top-level"},
		{"allow: [spf:example.org, \"spf:EXAMPLE.org.\"]\n", 1, "duplicate"},
		{"allow:\n  - 192.0.2.1\n  - domain:org\n", 3, "top-level"},
		{"logs:\n  - {syslog: \"unixgram:x\"}\n", 2, "absolute"},
		{"logs:\n  - {syslog: /run/mxshield/log}\n", 2, "must start with unixgram: or udp:"},
		{"logs:\n  - {syslog: \"unixgram:/dev/log\"}\n", 2, "belongs to"},
		{"logs:\n  - {syslog: \"unixgram:/" + strings.Repeat("x", 107) + "\"}\n", 2, "108 bytes"},
		{"logs:\n  - {syslog: \"udp:0.0.0.0:514\"}\n", 2, "not a loopback"},
		{"logs:\n  - {syslog: \"udp:[2001:db8::1]:514\"}\n", 2, "not a loopback"},
		{"logs:\n  - {syslog: \"udp:127.0.0.1\"}\n", 2, "invalid IP address and port"},
		{"logs:\n  - {syslog: \"udp:localhost:514\"}\n", 2, "invalid IP address and port"},
		{"logs:\n  - {syslog: \"unixgram:/a\", users: [\"a b\"]}\n", 2, "invalid user or group name"},
		{"logs:\n  - {file: /a, users: [syslog]}\n", 2, "only to a Unix syslog socket"},
		{"logs:\n  - {stdin: true}\n  - {stdin: true}\n", 3, "duplicate"},
		{"logs:\n  - {stdin: false}\n", 2, "one of"},
		{"logs:\n  - {file: \"/a[\"}\n", 2, "invalid file pattern"},
		{"logs:\n  - {file: /var/log/mail.log}\n  - {file: /var/log/*.log}\n", 2, "matched by"},
		{"interfaces: []\n", 1, "empty"},
		{"interfaces: [\"a b\"]\n", 1, "interface name"},
		{"attach: fast\n", 1, "fast"},
		{"ports: {mx: [0]}\n", 1, "invalid port 0"},
		{"ports: {mx: [25, 25]}\n", 1, "duplicate"},
		{"ports: {mx: [25], submission: [25]}\n", 1, "port 25"},
		{"ports: {mx: [], submission: []}\n", 1, "no port"},
		{"logs:\n  - {file: mail.log}\n", 2, "absolute"},
		{"logs:\n  - {file: /a, journal: b}\n", 2, "one of"},
		{"logs:\n  - {file: /a}\n  - {file: /a}\n", 3, "duplicate"},
		{"logs:\n  - {journal: \"--rotate\"}\n", 2, "unit name"},
		{"logs:\n  - {file: /a, mta: qmail}\n", 2, "qmail"},
		{"block:\n  for: soon\n", 2, "soon"},
		{"block:\n  for: 30d\n", 2, "out of range"},
		{"block:\n  for: -1h\n", 2, "duration"},
		{"block: {for: 3d, max: 1d}\n", 1, "1d is shorter than block.for (3d)"},
		{"block:\n  threshold: 0\n", 2, "out of range"},
		{"block:\n  threshold: .nan\n", 2, "out of range"},
		{"block:\n  ipv6_prefix: 128\n", 2, "out of range"},
		{"weights:\n  sneezing: 1\n", 2, "sneezing"},
		{"weights:\n  dns_listed: 1\n", 2, "no weight"},
		{"weights:\n  pregreet: -1\n", 2, "out of range"},
		{"weights:\n  wrong-login: -1\n", 2, "out of range"},
		{"weights:\n  known: 1\n", 2, "unknown event kind or rule"},
		{"weights:\n  delivered: 1\n", 2, "no weight"},
		{"allow:\n  - 192.0.2.0/33\n", 2, "invalid IP address or network"},
		{"allow:\n  - 192.0.2.7/24\n", 2, "host bits"},
		{"allow:\n  - 0.0.0.0/0\n", 2, "wider"},
		{"allow:\n  192.0.2.0/24:\n", 2, "allow: expected a list, got a mapping"},
		{"state: state.db\n", 1, "absolute"},
		{"socket: /" + strings.Repeat("x", 120) + "\n", 1, "bytes"},
	} {
		cfg, err := Parse("f.yaml", []byte(c.src))
		var e *Error
		if cfg != nil || !errors.As(err, &e) {
			t.Errorf("%q: %v, want an error", c.src, err)
			continue
		}
		if c.line != 0 && e.Line != c.line || !strings.Contains(err.Error(), c.wantText) || e.Hint == "" {
			t.Errorf("%q: line %d, %q, hint %q; want line %d and %q", c.src, e.Line, err, e.Hint, c.line, c.wantText)
		}
	}
}

// Settings copied from fail2ban must lead to the equivalent key, and ranges must be written as a user would type them.
func TestHintsGiveTheFix(t *testing.T) {
	for _, c := range []struct{ src, text, hint string }{
		{"bantime: 1h", `unknown key "bantime"`, "block: {for: 72h}"},
		{"block: {maxretry: 5}", `unknown key "maxretry"`, "block.threshold"},
		{"findtime: 10m", `unknown key "findtime"`, "block.half_life"},
		{"ignoreip: 192.0.2.1", `unknown key "ignoreip"`, "use allow"},
		{"Whitelist: 192.0.2.1", `unknown key "Whitelist"`, "use allow"},
		{"foo: 1", `unknown key "foo"`, "mxshieldctl manual config"},
		{"allow: 192.0.2.0/24 198.51.100.7", `allow[0]: "192.0.2.0/24 198.51.100.7" contains spaces`, "with commas"},
		{"block: {for: 30d}", "block.for: 30d is out of range", "from 1m to 7d"},
		{"block: {max: 1d}", "block.max: 1d is shorter than block.for (3d)", "raise block.max"},
		{"block: {threshold: 2000000}", "block.threshold: 2000000 is out of range", "1 to 1000000"},
		{"dns: {lists: [{zone: zen.spamhaus.org, daily: 0}]}", "dns.lists[0].daily: 0 is out of range", "1 to 1000000000"},
	} {
		_, err := Parse("f", []byte(c.src))
		var e *Error
		if !errors.As(err, &e) || e.Text != c.text || !strings.Contains(e.Hint, c.hint) {
			t.Errorf("%s: got %#v, want %q with a hint that contains %q", c.src, e, c.text, c.hint)
		}
	}
}

func TestParseReportsAllErrorsTogether(t *testing.T) {
	_, err := Parse("f", []byte("attach: x\nstate: y\nallow: [z]\n"))
	if n := strings.Count(err.Error(), "\n") + 1; n != 3 {
		t.Errorf("got %d errors, want 3:\n%v", n, err)
	}
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{"", "allow: [192.0.2.1]\n", "block: {for: 1h}\n", "a: &a [*a]\n", "logs:\n - {file: /x}\n"} {
		f.Add([]byte(s))
	}
	for i := range yamlFragments {
		f.Add([]byte("exempt: " + yamlFragments[i] + yamlFragments[(i+7)%len(yamlFragments)]))
	}
	f.Fuzz(checkParseInvariants)
}

func TestParseRateLimits(t *testing.T) {
	for src, want := range map[string]Limits{
		"": {Flood: true}, "limits: {}\n": {Flood: true}, "limits: {syn_per_source: 5, syn_total: 500}\n": {5, 500, true},
		"limits: {syn_per_source: 7, flood: off}\n": {7, 0, false},
		"limits: {flood: auto}\n":                   {Flood: true}, "limits: {flood: off}\n": {},
	} {
		c, err := Parse("f", []byte(src))
		if err != nil || c.Limits != want {
			t.Errorf("%q: %+v, %v", src, c, err)
		}
	}
}

func TestErrorsOnOneLineHaveStableOrder(t *testing.T) {
	_, err := Parse("test.yaml", []byte("weights: {e: 1, b: 1, d: 1, a: 1, c: 1}\n"))
	if err == nil {
		t.Fatal("unknown weight names were accepted")
	}
	var explicit string
	for line := range strings.SplitSeq(err.Error(), "\n") {
		_, rest, _ := strings.Cut(line, `"`)
		explicit += rest[:1]
	}
	if explicit != "abcde" {
		t.Errorf("errors are in the order %s, want abcde:\n%v", explicit, err)
	}
}

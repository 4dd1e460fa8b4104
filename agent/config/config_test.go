package config

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// These are the values of Read's second argument.
const explicitPath, defaultPath = true, false

// mustParse returns the config in src, which must be valid.
func mustParse(t *testing.T, src string) *Config {
	t.Helper()
	cfg, err := Parse("f", []byte(src))
	if err != nil {
		t.Fatalf("Parse(%q): %v", src, err)
	}
	return cfg
}

// wantError checks that Parse rejects src with a message that contains wantText, and returns the error.
func wantError(t *testing.T, src, wantText string) error {
	t.Helper()
	cfg, err := Parse("f", []byte(src))
	if cfg != nil || err == nil {
		t.Fatalf("Parse(%.100q) returned a config, want an error that contains %q", src, wantText)
	}
	if !strings.Contains(err.Error(), wantText) {
		t.Errorf("Parse(%.100q) = %q, want an error that contains %q", src, err, wantText)
	}
	return err
}

// wantErrorAt is like wantError, and also checks that the first error is in the given line and has a hint. It returns
// that error.
func wantErrorAt(t *testing.T, src string, line int, wantText string) *Error {
	t.Helper()
	err := wantError(t, src, wantText)
	first, ok := errors.AsType[*Error](err)
	if !ok {
		t.Fatalf("Parse(%.100q) = %#v, want an *Error", src, err)
	}

	if first.Line != line {
		t.Errorf("Parse(%.100q) = %q, want an error in line %d", src, first, line)
	}
	if first.Hint == "" {
		t.Errorf("Parse(%.100q) = %q without a hint, want a hint", src, first)
	}
	return first
}

// wantErrorWithoutSecret is like wantError, and also checks that the message does not reveal the secret.
func wantErrorWithoutSecret(t *testing.T, src, wantText, secret string) {
	t.Helper()
	if err := wantError(t, src, wantText); strings.Contains(err.Error(), secret) {
		t.Errorf("Parse(%.100q) = %q, want an error without the secret %q", src, err, secret)
	}
}

// splitErrors returns the errors that err joins, or else err itself.
func splitErrors(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	return []error{err}
}

// wantSameConfig compares two configs in every field. The failure names the keys that differ.
func wantSameConfig(t *testing.T, what string, got, want *Config) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: the config differs in the keys %q, want no difference", what, got.ChangedKeys(want))
	}
}

func TestEmptyFileYieldsDefaults(t *testing.T) {
	for _, src := range []string{"", "\n", "# nothing\n", "---\n"} {
		wantSameConfig(t, fmt.Sprintf("Parse(%q)", src), mustParse(t, src), Default())
	}
}

func TestMissingDefaultFileYieldsDefaults(t *testing.T) {
	cfg, err := Read(filepath.Join(t.TempDir(), "none.yaml"), defaultPath)
	if err != nil {
		t.Fatalf("Read of a missing default file: %v", err)
	}
	wantSameConfig(t, "missing default file", cfg, Default())
}

func TestMissingExplicitFileIsError(t *testing.T) {
	_, err := Read(filepath.Join(t.TempDir(), "none.yaml"), explicitPath)
	if e, ok := errors.AsType[*Error](err); !ok || e.Hint == "" {
		t.Errorf("Read of a missing explicit file = %v, want an error with a hint", err)
	}
}

// The first part of the installed sample config must hold the defaults, and the second part valid examples. Together
// they must cover every key.
func TestSampleConfigIsValidAndComplete(t *testing.T) {
	sample, err := os.ReadFile("../../ctl/manual/mxshield.yaml")
	if err != nil {
		t.Fatal(err)
	}
	wantSameConfig(t, "unmodified sample", mustParse(t, string(sample)), Default())

	// Uncomment the settings, but not the prose, which has one space after its #.
	commentedSetting := regexp.MustCompile(`(?m)^#([^ \n]| {2}[^ ])`)
	text := commentedSetting.ReplaceAllString(string(sample), "$1")
	defaults, examples, ok := strings.Cut(text, "# ---- Examples\n")
	if !ok {
		t.Fatal("the sample has no Examples heading")
	}

	cfg := mustParse(t, defaults)
	wantSameConfig(t, "defaults section", cfg, Default())

	cfg = mustParse(t, examples)
	if got := len(cfg.Logs.Inputs); got != 6 {
		t.Errorf("the examples have %d log inputs, want 6", got)
	}
	if cfg.Cluster == nil {
		t.Error("the examples have no cluster section, want one")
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
	got := mustParse(t, `interfaces: [eth0, "ens*"]
attach: generic
ports: {mx: [25, 2525], submission: [], mailbox: off}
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
`)

	want := Default()
	want.Interfaces = []string{"eth0", "ens*"}
	want.Attach = "generic"
	want.Ports = Ports{MX: []uint16{25, 2525}, Submission: []uint16{}, MailboxOff: true}
	want.Logs.Inputs = []Log{{File: "/var/log/mail.log", MTA: maillog.Postfix}, {Journal: "postfix@-.service"}}
	want.Block = Block{
		Duration:       24 * time.Hour,
		MaxDuration:    168 * time.Hour,
		Threshold:      50,
		HalfLife:       30 * time.Minute,
		IPv6Prefix:     56,
		IncludePrivate: true,
	}
	want.Weights[maillog.UnknownRecipient] = 5
	want.Weights[maillog.Pregreet] = 0
	want.Allow = []Allow{
		{Prefix: netip.MustParsePrefix("192.0.2.0/24"), Line: 10},
		{Prefix: netip.MustParsePrefix("2001:db8::1/128"), Line: 11},
	}
	want.StatePath = "/tmp/s/state.db"
	want.Socket = "/tmp/s/sock"
	want.Pins = "/sys/fs/bpf/x"
	want.DryRun = true
	wantSameConfig(t, "Parse", got, want)
}

// Any half-life must apply exactly as written, and weights must accept rule names as well as event kinds.
func TestParseHalfLifeAndRuleWeights(t *testing.T) {
	for text, want := range map[string]time.Duration{"1h": time.Hour, "60m": time.Hour, "61m": 61 * time.Minute} {
		if got := mustParse(t, "block: {half_life: "+text+"}\n").Block.HalfLife; got != want {
			t.Errorf("half_life: %s gives %v, want %v", text, got, want)
		}
	}

	cfg := mustParse(t, "weights: {unknown_recipient: 5, unknown-beside-good: 3, wrong-login: 0}\n")
	if got := cfg.Weights[maillog.UnknownRecipient]; got != 5 {
		t.Errorf("weight of unknown_recipient = %v, want 5", got)
	}
	wantPoints := map[string]float64{"unknown-beside-good": 3, "wrong-login": 0}
	if diff := cmp.Diff(wantPoints, cfg.RulePoints); diff != "" {
		t.Errorf("RulePoints mismatch (-want +got):\n%s", diff)
	}
	if got := cfg.ChangedKeys(Default()); !slices.Equal(got, []string{"weights"}) {
		t.Errorf("ChangedKeys = %q, want only weights", got)
	}
}

func TestParseLogInputs(t *testing.T) {
	cfg := mustParse(t, `logs:
  - {file: /var/log/exim4/*log, mta: exim}
  - {syslog: "unixgram:/run/mxshield/log", users: [syslog, Debian-exim], group: adm}
  - {syslog: "udp:[::1]:5514"}
  - {journal: mail}
  - {docker: mail-server_1.x}
  - {stdin: true}
`)
	want := []Log{
		{File: "/var/log/exim4/*log", MTA: maillog.Exim},
		{Network: "unixgram", Syslog: "/run/mxshield/log", Users: []string{"syslog", "Debian-exim"}, Group: "adm"},
		{Network: "udp", Syslog: "[::1]:5514"},
		{Journal: "mail"},
		{Docker: "mail-server_1.x"},
		{Stdin: true},
	}
	if diff := cmp.Diff(want, cfg.Logs.Inputs); diff != "" {
		t.Errorf("log inputs mismatch (-want +got):\n%s", diff)
	}
	if cfg.Logs.None {
		t.Error("with log inputs, Logs.None = true, want false")
	}
}

// Only "logs: none" turns off log reading. An empty list leaves it to detection.
func TestParseLogsNone(t *testing.T) {
	for src, wantNone := range map[string]bool{
		"logs: none\n": true,
		"dry_run: true\nlogs:  none # a router\n": true,
		"logs: none": true,
		"logs: []\n": false,
	} {
		logs := mustParse(t, src).Logs
		if logs.None != wantNone {
			t.Errorf("Parse(%q): Logs.None = %t, want %t", src, logs.None, wantNone)
		}
		if len(logs.Inputs) > 0 {
			t.Errorf("Parse(%q): Logs.Inputs = %+v, want none", src, logs.Inputs)
		}
	}
}

func TestErrorsHaveLineNumberAndHint(t *testing.T) {
	for _, tt := range []struct {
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
		{"dns:\n  own: [192.0.2.1]\n  lists: none\n", 2, "dns.lists is empty"},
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
		{"contact: " + strings.Repeat("x", maxContactLength+1) + "\n", 1, "too long: 151 characters"},
		{"limits: {syn_total: many}\n", 1, `syn_total: expected a number, got "many"`},
		{"limits: {syn: 5}\n", 1, "syn"},
		{"metrics: localhost:9725\n", 1, "metrics: invalid listen address \"localhost:9725\""},
		{"metrics: 127.0.0.1\n", 1, "invalid listen address"},
		{"metrics: 127.0.0.1:0\n", 1, "invalid listen address"},
		{"metrics: [9725]\n", 1, "metrics: expected a single value, got a list"},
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
		{"ports: {mailbox: no}\n", 1, `unknown value "no"`},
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
		wantErrorAt(t, tt.src, tt.line, tt.wantText)
	}
}

// Settings copied from fail2ban must lead to the equivalent key, and ranges must be written as a user would type them.
func TestHintsGiveTheFix(t *testing.T) {
	for _, tt := range []struct{ src, text, hint string }{
		{"block: {trials: off}", `unknown key "trials"`, "block: {probation: off}"},
		{"bantime: 1h", `unknown key "bantime"`, "block: {for: 72h}"},
		{"block: {maxretry: 5}", `unknown key "maxretry"`, "block.threshold"},
		{"findtime: 10m", `unknown key "findtime"`, "block.half_life"},
		{"ignoreip: 192.0.2.1", `unknown key "ignoreip"`, "use allow"},
		{"Whitelist: 192.0.2.1", `unknown key "Whitelist"`, "use allow"},
		{"foo: 1", `unknown key "foo"`, "mxshieldctl manual config"},
		{"{dry_run: true, dry_run: true}", `mapping key "dry_run" already defined at line 1`, "only once"},
		{"allow: 192.0.2.0/24 198.51.100.7", `allow[0]: "192.0.2.0/24 198.51.100.7" contains spaces`, "with commas"},
		{"block: {for: 30d}", "block.for: 30d is out of range", "from 1m to 7d"},
		{"block: {max: 1d}", "block.max: 1d is shorter than block.for (3d)", "raise block.max"},
		{"block: {threshold: 2000000}", "block.threshold: 2000000 is out of range", "1 to 1000000"},
		{"dns: {lists: [{zone: zen.spamhaus.org, daily: 0}]}", "dns.lists[0].daily: 0 is out of range",
			"1 to 1000000000"},
	} {
		got := wantErrorAt(t, tt.src, 1, tt.text)
		if got.Text != tt.text {
			t.Errorf("Parse(%q): error text = %q, want %q", tt.src, got.Text, tt.text)
		}
		if !strings.Contains(got.Hint, tt.hint) {
			t.Errorf("Parse(%q): hint = %q, want one that contains %q", tt.src, got.Hint, tt.hint)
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
	for _, src := range []string{
		"", "allow: [192.0.2.1]\n", "block: {for: 1h}\n", "a: &a [*a]\n", "logs:\n - {file: /x}\n",
	} {
		f.Add([]byte(src))
	}
	// Pair each fragment with another one, at an arbitrary distance.
	for i, first := range yamlFragments {
		second := yamlFragments[(i+7)%len(yamlFragments)]
		f.Add([]byte("exempt: " + first + second))
	}

	f.Fuzz(checkParseInvariants)
}

func TestParseRateLimits(t *testing.T) {
	for src, want := range map[string]Limits{
		"":                        {Flood: true},
		"limits: {}\n":            {Flood: true},
		"limits: {flood: auto}\n": {Flood: true},
		"limits: {flood: off}\n":  {},

		"limits: {syn_per_source: 5, syn_total: 500}\n": {SYNPerSource: 5, SYNTotal: 500, Flood: true},
		"limits: {syn_per_source: 7, flood: off}\n":     {SYNPerSource: 7},
	} {
		if got := mustParse(t, src).Limits; got != want {
			t.Errorf("Parse(%q): Limits = %+v, want %+v", src, got, want)
		}
	}
}

func TestErrorsOnOneLineHaveStableOrder(t *testing.T) {
	_, err := Parse("test.yaml", []byte("weights: {e: 1, b: 1, d: 1, a: 1, c: 1}\n"))
	if err == nil {
		t.Fatal("unknown weight names were accepted")
	}

	// Each error quotes one of the names.
	var order string
	for line := range strings.SplitSeq(err.Error(), "\n") {
		_, afterQuote, _ := strings.Cut(line, `"`)
		order += afterQuote[:1]
	}

	if order != "abcde" {
		t.Errorf("errors are in the order %s, want abcde:\n%v", order, err)
	}
}

func TestRateLimitHitsHavePointsOnlyIfTheConfigSaysSo(t *testing.T) {
	for text, want := range map[string]float64{
		"":                           0,
		"weights: {rate_limit: 2}":   0.5,
		"weights: {rate_limit: 4}":   1,
		"weights: {over-limit: 0.5}": 0.5,
		"weights: {over-limit: 0}":   0,
	} {
		cfg, err := Parse("test.yaml", []byte(text))
		if err != nil {
			t.Fatalf("Parse(%q): %v", text, err)
		}

		if got := cfg.Settings().Points["over-limit"]; got != want {
			t.Errorf("%q gives over-limit %g points, want %g", text, got, want)
		}
		if isOffence := cfg.Weights[maillog.RateLimit] > 0; isOffence != (want > 0) {
			t.Errorf("%q makes a hit an offence: %t, want %t", text, isOffence, want > 0)
		}
	}
}

func TestHintMentionsIndentationOnlyForNestedKey(t *testing.T) {
	for key, want := range map[string]string{"threshold": keysHint, "peers": keysHint, "colour": allKeysHint} {
		if got := unknownKeyHint(key); got != want {
			t.Errorf("unknownKeyHint(%q) = %q, want %q", key, got, want)
		}
	}
}

func TestHintForDottedKeyShowsNesting(t *testing.T) {
	if got, want := unknownKeyHint("block.for"), "block: {for: "; !strings.Contains(got, want) {
		t.Errorf("the hint for block.for is %q, want it to contain %q", got, want)
	}
}

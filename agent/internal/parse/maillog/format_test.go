package maillog

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// gatewayFormat is the example format from package format and the manual.
const gatewayFormat = `read /var/log/gateway.log

unknown_recipient {time} refused {ip}: no such user {recipient}
auth_failure      {time} login failed for {login} from {ip}

2026-03-02 10:00:00 refused 192.0.2.1: no such user bob@example.org
	= unknown_recipient 192.0.2.1
2026-03-02 10:00:00 login failed for anna from 192.0.2.1
	= auth_failure 192.0.2.1
`

func mustFormat(t testing.TB, name, text string) *format.Format {
	t.Helper()
	f, errs := ReadFormat(name, text)
	for _, f := range errs {
		t.Errorf("%s, line %d: %s (%s)", name, f.Line, f.Text, f.Hint)
	}
	return f
}

// allFormats returns the shipped formats and gatewayFormat.
func allFormats(t testing.TB) *format.Set {
	t.Helper()
	list := []*format.Format{mustFormat(t, "gateway", gatewayFormat)}
	for name, text := range format.Shipped() {
		list = append(list, mustFormat(t, name, text))
	}
	return format.NewSet(list)
}

// TestFormatRejectsForgedClientAddress checks that an event's source is always the real client, for any client input
// and wherever a logger splits the line.
func TestFormatRejectsForgedClientAddress(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 1))
	const client = "192.0.2.1"
	quoted := func(s string) string {
		b, _ := json.Marshal(s)
		return string(b)
	}
	unbroken := strings.NewReplacer("\n", `\n`, "\r", `\r`, "\t", `\t`, `\`, `\\`)
	raw := func(form string) func(string) string {
		return func(s string) string {
			return strings.NewReplacer("IP", client, "TEXT", strings.ReplaceAll(s, "\n", "#012")).Replace(form)
		}
	}
	generators := []func(string) string{
		raw("2026-03-02 10:00:00 refused IP: no such user TEXT"),
		raw("2026-03-02 10:00:00 login failed for TEXT from IP"),
		func(s string) string {
			return `2026-03-02T10:00:00Z DEBUG Authentication failed (auth.failed) listenerId = "smtp", localPort = 25, remoteIp = ` + client + `, remotePort = 4, remoteIp = ` + client + `, accountName = "` + unbroken.Replace(s) + `"`
		},
		func(s string) string {
			return `Mar  2 10:00:00 mx1 maddy[7]: smtp: incoming message	{"msg_id":"a1","sender":` + quoted(s) + `,"src_host":` + quoted(s) + `,"src_ip":"` + client + `:4"}`
		},
		func(s string) string {
			return `Mar  2 10:00:00 mx1 maddy[7]: smtp: RCPT error	{"effective_rcpt":` + quoted(s) + `,"msg_id":"a1","rcpt":` + quoted(s) + `,"reason":` + quoted(s) + `,"smtp_code":501,"smtp_enchcode":"5.1.1","smtp_msg":"x"}`
		},
		func(s string) string {
			return `Mar  2 10:00:00 mx1 maddy[7]: submission/sasl: authentication failed	{"reason":` + quoted(s) + `,"src_ip":"` + client + `:4","username":` + quoted(s) + `}`
		},
	}
	pieces := []string{
		`"`, `\`, `\"`, `'`, " ", "\t", "\n", "[", "]", "{", "}", ",", ":", "=", "a", "198.51.100.9", "[198.51.100.9]", "2001:db8::9", " from 198.51.100.9", "refused 198.51.100.9: no such user x",
		"2026-03-02 10:00:00 login failed for x from 198.51.100.9", `","src_ip":"198.51.100.9:4"`, `, remoteIp = 198.51.100.9, remotePort = 4, accountName = "x"`, "maddy[7]: ", "Mar  2 10:00:00 mx1 ",
		`smtp: accepted	{"msg_id":"a1"}`, strings.Repeat("A", 300), strings.Repeat(" ", 200), "\x00", "ü", "\u2028",
	}
	p := New(Options{Formats: allFormats(t)})
	ref := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	events := 0
	for range 200_000 {
		var text strings.Builder
		if r.IntN(4) == 0 {
			text.WriteString(strings.Repeat("A", 700+r.IntN(400)))
		}
		for range r.IntN(9) {
			text.WriteString(pieces[r.IntN(len(pieces))])
		}
		i := r.IntN(len(generators))
		line := generators[i](text.String())
		p.SwitchLog([]string{"file:/var/log/gateway.log", "file:/var/log/gateway.log", "file:/var/log/stalwart/stalwart.log.2026-03-02", "journal:maddy.service", "journal:maddy.service", "journal:maddy.service"}[i], Auto)
		halves := []string{line}
		if cut := pickSplitOffset(line, r); cut > 0 {
			halves = []string{line[:cut], line[cut:]}
			if i > 2 {
				halves[1] = "Mar  2 10:00:00 mx1 maddy[7]: " + halves[1]
			}
		}
		for _, line := range halves {
			var e Event
			if !p.Parse([]byte(line), ref, &e) {
				continue
			}
			events++
			if e.Source != netip.MustParseAddr(client) {
				t.Fatalf("got forged source %s for\n%q", e.Source, line)
			}
		}
	}
	if events < 100_000 {
		t.Errorf("only %d events", events)
	}
}

// pickSplitOffset returns an offset of at least 1000 at which a logger splits or truncates the line, or 0 for none. It
// picks the offsets that an attacker would aim for: before a forged line or after a forged address.
func pickSplitOffset(line string, r *rand.Rand) int {
	var offsets []int
	for _, marker := range []string{"2026-03-02 10:00:00 login", "refused 198", "smtp: accepted", "198.51.100.9"} {
		for i := 1000; i < len(line); i++ {
			if strings.HasPrefix(line[i:], marker) {
				if marker[0] == '1' {
					i += len(marker)
				}
				offsets = append(offsets, i)
			}
		}
	}
	if len(offsets) == 0 || r.IntN(4) == 0 {
		return 0
	}
	return offsets[r.IntN(len(offsets))]
}

// TestReadFormatReportsSampleErrors checks the line number and text of errors that are found by parsing the samples.
// Package format tests the other errors.
func TestReadFormatReportsSampleErrors(t *testing.T) {
	const read = "read /var/log/x.log\n"
	for text, want := range map[string]string{
		read + "auth_failure {time} no {ip}":                                                                                       "2: no sample matches this pattern",
		read + "auth_failure {time} no {ip}\n2026-03-02 10:00:00 no 192.0.2.1":                                                     "3: this line is neither a pattern nor a sample with an expected result; as a sample, it parses as auth_failure 192.0.2.1",
		read + "auth_failure {time} no {ip}\n2026-03-02 10:00:00 no 192.0.2.1\n\t= auth_failure 192.0.2.2":                         "3: the sample parses as auth_failure 192.0.2.1, but the expected result is auth_failure 192.0.2.2",
		read + "trap {time} no {ip}":                                                                                               `2: unknown event kind "trap"`,
		read + `auth_failure {time} "{login}" {ip} {text}` + "\n2026-03-02 10:00:00 \"x\" 192.0.2.1 y\n\t= auth_failure 192.0.2.1": "2: quoted client-controlled text precedes the IP address, but no sample shows",
		"auth_failure postfix/smtpd: no {ip}\nMar  2 10:00:00 mx1 postfix/smtpd[1]: no 192.0.2.1\n\t= auth_failure 192.0.2.1":      "postfix/smtpd logs are already handled",
	} {
		_, errs := ReadFormat("x", text)
		var got []string
		for _, f := range errs {
			got = append(got, fmt.Sprintf("%d: %s", f.Line, f.Text))
		}
		if !strings.Contains(strings.Join(got, "\n"), want) {
			t.Errorf("%q\n got %q\nwant %q", text, got, want)
		}
	}
}

func TestFormatParsesTimestampLayouts(t *testing.T) {
	want := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	p := New(Options{Formats: allFormats(t), MTA: Format})
	for _, timestamp := range []string{
		"2026-03-02 10:00:00", "2026-03-02T10:00:00Z", "2026-03-02T11:00:00.000+01:00", "2026-03-02 10:00:00.000000", "2026-03-02 10:00:00,000", "2026-03-02 11:00:00 +0100",
		"2026/03/02 10:00:00", "[02/Mar/2026 10:00:00]", "02/Mar/2026:11:00:00 +0100", "[02/Mar/2026:11:00:00 +0100]", "[02-Mar-2026 10:00:00 UTC]", "Mar  2 10:00:00",
	} {
		var e Event
		if !p.Parse([]byte(timestamp+" login failed for x from 192.0.2.1"), want.Add(time.Hour), &e) || !e.Time.Equal(want) {
			t.Errorf("%s: %+v", timestamp, e)
		}
	}
	for _, line := range []string{"", "[", "[]", "2026-03-02", "2026-03-02 10:00:00", "[2026-03-02 10:00:00", "02/Xxx/2026 10:00:00 login failed for x from 192.0.2.1", "login failed for x from 192.0.2.1"} {
		var e Event
		if p.Parse([]byte(line), want, &e) {
			t.Errorf("%q is an event", line)
		}
	}
}

// TestMismatchedFormatIsReported simulates a program version whose lines no longer match the patterns.
func TestMismatchedFormatIsReported(t *testing.T) {
	p := New(Options{Formats: allFormats(t), MTA: Format})
	var e Event
	for range minMismatches {
		if names := p.MismatchedFormats(); len(names) > 0 {
			t.Fatalf("%s reported as mismatched too early", names)
		}
		p.Parse([]byte("2026-03-02 10:00:00 login failed for x, who came from far away"), time.Now(), &e)
	}
	if names := p.MismatchedFormats(); len(names) != 1 || names[0] != "gateway" {
		t.Errorf("%s", names)
	}
}

package abusereport

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"net/mail"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// canary is a string that must never appear in a report. The tests substitute it for recipients, logins, IDs and host
// names.
const canary = "zqxjkvw"

// nameEncodings lists forms in which a name can appear in a log. Clients control many of them.
var nameEncodings = []func(string) string{
	func(s string) string { return s },
	strings.ToUpper,
	func(s string) string { return s + "+news" },
	func(s string) string { return "news+" + s },
	func(s string) string { return s[:3] + "\r\n " + s[3:] },
	func(s string) string { return s[:3] + "=\r\n" + s[3:] },
	func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) },
	func(s string) string { return base64.StdEncoding.EncodeToString([]byte("\x00" + s + "\x00x")) },
	func(s string) string {
		var b strings.Builder
		for _, c := range []byte(s) {
			fmt.Fprintf(&b, "%%%02x", c)
		}
		return b.String()
	},
	func(s string) string { return url.QueryEscape(s + "@" + s + ".example") },
}

// unfold removes line folding and whitespace from text and converts it to lower case.
func unfold(text string) string {
	return strings.ToLower(strings.Join(strings.Fields(strings.ReplaceAll(text, "=\r\n", "")), ""))
}

// encodedCanaries holds the canary in each of the nameEncodings.
var encodedCanaries = func() (list []string) {
	for _, f := range nameEncodings {
		list = append(list, unfold(f(canary)))
	}
	return list
}()

// containsCanary reports whether text contains the canary in any encoding.
func containsCanary(text string) bool {
	text = unfold(text)
	return slices.ContainsFunc(encodedCanaries, func(m string) bool { return strings.Contains(text, m) })
}

// namePattern matches the names and IDs in the sample log lines.
var namePattern = regexp.MustCompile(`[\w.+-]+@[\w.-]+` + // email addresses
	`|\bmx\d\b` + // local hosts
	`|\b(bob|carol|alice|joe|hank|jack|iris|kate|dave|erin)\b` + // logins
	`|\b[0-9A-F]{10,12}\b|\b1rg\w+-\w+-\w+\b|\b622\w+\b|\b[0-9a-f]{16}\b` + // queue and session IDs
	`|mail\.example\.\w+|\bh\b`) // other hosts

// plantCanaries replaces each name in a log line with the canary in a random encoding. In one line of three, it also
// inserts the canary at a random word after the syslog prefix.
func plantCanaries(rnd *rand.Rand, line string) string {
	encodedCanary := func(string) string {
		encode := nameEncodings[rnd.IntN(len(nameEncodings))]
		return encode(canary)
	}
	line = namePattern.ReplaceAllStringFunc(line, encodedCanary)

	const prefixWords = 6
	words := strings.SplitAfter(line, " ")
	if rnd.IntN(3) == 0 && len(words) > prefixWords+2 {
		at := prefixWords + rnd.IntN(len(words)-prefixWords)
		words[at] = encodedCanary("") + words[at]
	}
	return strings.Join(words, "")
}

// loadCorpus returns the sample log lines of all MTAs that have a source address, and those addresses.
func loadCorpus(t *testing.T) (lines []string, sources []netip.Addr) {
	files, err := filepath.Glob("../../parse/maillog/testdata/*.txt")
	if err != nil || len(files) < 8 {
		t.Fatalf("found the sample files %q, %v, want at least 8", files, err)
	}

	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}

		// A sample line is followed by its expected event, in the form "= KIND ADDRESS ...".
		list := strings.Split(string(b), "\n")
		for i := range len(list) - 1 {
			event := strings.Fields(list[i+1])
			if len(event) < 3 || event[0] != "=" || strings.HasPrefix(list[i], "\t") {
				continue
			}
			if a, err := netip.ParseAddr(event[2]); err == nil {
				lines = append(lines, list[i])
				sources = append(sources, a)
			}
		}
	}
	return lines, sources
}

// decodeMail returns a raw mail followed by the decoded content of all its parts.
func decodeMail(t *testing.T, raw []byte) string {
	t.Helper()
	m, err := mail.ReadMessage(bytes.NewReader(raw))
	if err != nil {
		t.Fatalf("parse the mail: %v\n%s", err, raw)
	}

	out := string(raw)
	kind, params, err := mime.ParseMediaType(m.Header.Get("Content-Type"))
	if err != nil {
		t.Fatal(err)
	}
	if kind == "text/plain" {
		b, err := io.ReadAll(quotedprintable.NewReader(m.Body))
		if err != nil {
			t.Fatal(err)
		}
		return out + string(b)
	}

	for parts := multipart.NewReader(m.Body, params["boundary"]); ; {
		p, err := parts.NextPart() // NextPart decodes quoted-printable
		if err == io.EOF {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(p)
		if err != nil {
			t.Fatal(err)
		}

		out += string(b)
		if p.FileName() == "xarf.json" {
			out += decodeXARFEvidence(t, b)
		}
	}
}

// decodeXARFEvidence returns the decoded log excerpts of an XARF report.
func decodeXARFEvidence(t *testing.T, data []byte) (text string) {
	t.Helper()
	var report xarfReport
	if err := json.Unmarshal(data, &report); err != nil {
		t.Fatal(err)
	}

	for _, e := range report.Evidence {
		b, err := base64.StdEncoding.DecodeString(e.Payload)
		if err != nil {
			t.Fatal(err)
		}
		text += string(b)
	}
	return text
}

// No local name reaches a report mail, its attachment or an AbuseIPDB report, wherever it appears in the log line of
// any MTA.
func TestReportsDoNotLeakLocalNames(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	lines, sources := loadCorpus(t)
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	from := Sender{Address: "abuse@example.org", Name: "Example", Signature: "Call us."}

	const rounds = 4
	reportedLines := 0
	attached := 0
	withName := 0

	for range rounds {
		for i, line := range lines {
			marked := plantCanaries(rnd, line)
			stored := maillog.Redact([]byte(marked))
			if containsCanary(stored) {
				withName++
			}
			excerpt, ok := maillog.PublicExcerpt(stored, now, sources[i])
			if !ok {
				continue
			}

			reportedLines++
			e := &Evidence{
				Source: sources[i],
				First:  now.Add(-time.Hour),
				Last:   now,
				Lines:  []maillog.Excerpt{excerpt},
				Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 7, maillog.Trap: 1, maillog.DNSBLReject: 3},
			}
			message, err := ComposeReport(e, []*Evidence{e}, from, "abuse@example.net", now)
			if err != nil {
				t.Fatal(err)
			}
			if len(message.XARF) > 0 {
				attached++
			}

			out := decodeMail(t, message.Encode()) + NewIPReport(e, now).Comment
			if containsCanary(out) {
				t.Fatalf("the report about the line\n%s\ncontains %q, want no local name:\n%s", marked, canary, out)
			}
		}
	}

	t.Logf("%d lines, %d of them reported, %d with an attachment; %d contain a name in their stored form",
		rounds*len(lines), reportedLines, attached, withName)

	// The test is meaningful only if enough lines reach each stage.
	if want := rounds * len(lines) / 5; reportedLines < want {
		t.Errorf("%d lines were reported, want at least %d", reportedLines, want)
	}
	if attached == 0 {
		t.Error("no report had an attachment, want some")
	}
	if withName < 1000 {
		t.Errorf("%d stored lines contained a name, want at least 1000", withName)
	}
}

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

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// mark is what must not get out. The tests write it in place of recipients, logins, ids and hosts.
const mark = "zqxjkvw"

// disguises are ways to write a name. All stand in logs: clients choose many of them.
var disguises = []func(string) string{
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

// joined undoes the folding of lines, and upper case.
func joined(text string) string {
	return strings.ToLower(strings.Join(strings.Fields(strings.ReplaceAll(text, "=\r\n", "")), ""))
}

// marks are the mark in all disguises.
var marks = func() (list []string) {
	for _, f := range disguises {
		list = append(list, joined(f(mark)))
	}
	return list
}()

// shows says whether the mark stands in a text, in any disguise.
func shows(text string) bool {
	text = joined(text)
	return slices.ContainsFunc(marks, func(m string) bool { return strings.Contains(text, m) })
}

// names finds what is a name in the log lines of the corpora.
var names = regexp.MustCompile(`[\w.+-]+@[\w.-]+|\bmx\d\b|\b(bob|carol|alice|joe|hank|jack|iris|kate|dave|erin)\b|\b[0-9A-F]{10,12}\b|\b1rg\w+-\w+-\w+\b|\b622\w+\b|\b[0-9a-f]{16}\b|mail\.example\.\w+|\bh\b`)

// corpus returns the lines of all mail servers, with the sources of those that tell of one.
func corpus(t *testing.T) (lines []string, sources []netip.Addr) {
	files, err := filepath.Glob("../../parse/maillog/testdata/*.txt")
	if err != nil || len(files) < 8 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		list := strings.Split(string(b), "\n")
		for i := range len(list) - 1 {
			means := strings.Fields(list[i+1])
			if len(means) < 3 || means[0] != "=" || strings.HasPrefix(list[i], "\t") {
				continue
			}
			if a, err := netip.ParseAddr(means[2]); err == nil {
				lines, sources = append(lines, list[i]), append(sources, a)
			}
		}
	}
	return lines, sources
}

// whole returns all texts of a mail, decoded.
func whole(t *testing.T, raw []byte) string {
	t.Helper()
	m, err := mail.ReadMessage(bytes.NewReader(raw))
	if err != nil {
		t.Fatalf("%v\n%s", err, raw)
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
		p, err := parts.NextPart() // it decodes quoted-printable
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
			var x xarfReport
			if err := json.Unmarshal(b, &x); err != nil {
				t.Fatal(err)
			}
			for _, e := range x.Evidence {
				b, err := base64.StdEncoding.DecodeString(e.Payload)
				if err != nil {
					t.Fatal(err)
				}
				out += string(b)
			}
		}
	}
}

// TestNoNamesGetOut: whatever stands where in a log line of whatever mail server, no name of ours gets into a mail, its attachment or a
// report to AbuseIPDB.
func TestNoNamesGetOut(t *testing.T) {
	rnd := rand.New(rand.NewPCG(seeds.Of(t), 0))
	lines, sources := corpus(t)
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	from := Sender{Address: "abuse@example.org", Name: "Example", Signature: "Call us."}
	const rounds = 4
	told, attached, would := 0, 0, 0
	for range rounds {
		for i, line := range lines {
			disguise := func(string) string { return disguises[rnd.IntN(len(disguises))](mark) }
			marked := names.ReplaceAllStringFunc(line, disguise)
			if words := strings.SplitAfter(marked, " "); rnd.IntN(3) == 0 && len(words) > 8 { // anywhere behind the head
				at := 6 + rnd.IntN(len(words)-6)
				words[at] = disguise("") + words[at]
				marked = strings.Join(words, "")
			}
			kept := maillog.Redact([]byte(marked))
			if shows(kept) {
				would++
			}
			x, ok := maillog.ForOutside(kept, now, sources[i])
			if !ok {
				continue
			}
			told++
			e := &Evidence{
				Source: sources[i], First: now.Add(-time.Hour), Last: now, Lines: []maillog.Excerpt{x},
				Counts: map[maillog.Kind]uint32{maillog.AuthFailure: 7, maillog.Trap: 1, maillog.DNSBLReject: 3},
			}
			l, err := Write(e, []*Evidence{e}, from, "abuse@example.net", now)
			if err != nil {
				t.Fatal(err)
			}
			if len(l.XARF) > 0 {
				attached++
			}
			if out := whole(t, l.Mail()) + NoticeOf(e, now).Comment; shows(out) {
				t.Fatalf("%s\nbecame\n%s", marked, out)
			}
		}
	}
	t.Logf("%d lines, %d of them got out, %d with an attachment; %d would have told a name as they are kept", rounds*len(lines), told, attached, would)
	if told < rounds*len(lines)/5 || attached == 0 || would < 1000 {
		t.Error("too few lines got out to show anything")
	}
}

package logsearch

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// foreignQuery returns the query for a mailbox in a domain that has a strict SPF record.
func foreignQuery(mailbox string) Query {
	_, domain, _ := strings.Cut(mailbox, "@")
	servers := netip.MustParsePrefix("192.0.2.0/24")
	return Query{
		Domain:       domain,
		Mailbox:      mailbox,
		Servers:      []netip.Prefix{servers},
		IsAuthorized: servers.Contains,
		IsOwnDomain:  isOurs,
	}
}

// ticketLog returns a siteLog of the given size. It starts with one message from each of the rare domains.
func ticketLog(server maillog.MTA, size, hosts int, rareDomains ...string) string {
	message := postfixRemote + postfixSent + postfixRemoved
	if server == maillog.Exim {
		message = eximRemote + eximSent
	}
	var rare string
	for _, domain := range rareDomains {
		rare += strings.ReplaceAll(message, "firm.example", domain)
	}

	const sampleSize = 1000
	messages := size / (len(siteLog(server, sampleSize, hosts)) / sampleSize)
	return stamp(rare, messages/3600+2) + siteLog(server, messages, hosts)
}

// compress returns text in the format of gzip.
func compress(t testing.TB, text string) string {
	t.Helper()
	var compressed strings.Builder
	w := gzip.NewWriter(&compressed)
	_, err := io.WriteString(w, text)
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return compressed.String()
}

// writeCompressedInput returns an input whose log is empty, and whose rotated file has the text.
func writeCompressedInput(t testing.TB, text string) []stream.Input {
	t.Helper()
	inputs := writeLogInput(t, "")
	path := logPath(inputs) + ".1.gz"
	if err := os.WriteFile(path, []byte(compress(t, text)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, testDay, testDay); err != nil {
		t.Fatal(err)
	}
	return inputs
}

// cpuTimeOf returns the CPU time that this process uses while f runs.
func cpuTimeOf(f func()) time.Duration {
	used := func() time.Duration {
		var usage syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for invalid arguments
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	before := used()
	f()
	return used() - before
}

// BenchmarkTicket compares the CPU time of a search for five mailboxes with that for the first of them. The logs have
// 600 MB, or 20 MB with -short. The mailboxes are those of other sites, because the logs are searched for at most one
// user in a ticket.
func BenchmarkTicket(b *testing.B) {
	size := 600e6
	if testing.Short() {
		size = 20e6
	}

	foreign := []Query{
		foreignQuery("joe@absent.example"),
		foreignQuery("kim@seldom.example"),
		foreignQuery("sales@web.test"),
		foreignQuery("kim@rare-partner.example"),
		foreignQuery("info@northwind-traders.example"),
	}

	for _, site := range []struct {
		name  string
		mta   maillog.MTA
		write func(testing.TB, string) []stream.Input
	}{
		{"postfix", maillog.Postfix, writeLogInput},
		{"postfix-gzip", maillog.Postfix, writeCompressedInput},
		{"exim", maillog.Exim, writeLogInput},
	} {
		b.Run(fmt.Sprint("site=", site.name), func(b *testing.B) {
			inputs := site.write(b, ticketLog(site.mta, int(size), 1000, "seldom.example", "rare-partner.example"))
			debug.FreeOSMemory() // or collecting the text would count as a part of the search

			benchmarkTicket(b, inputs, foreign)
		})
	}
}

func benchmarkTicket(b *testing.B, inputs []stream.Input, queries []Query) {
	var one, five time.Duration
	for b.Loop() {
		one += cpuTimeOf(func() { SearchAll(b.Context(), inputs, queries[:1]) })
		five += cpuTimeOf(func() { SearchAll(b.Context(), inputs, queries) })
	}

	b.ReportMetric(0, "ns/op") // the sum of both searches means nothing
	b.ReportMetric(one.Seconds()*1000/float64(b.N), "cpu-ms/one")
	b.ReportMetric(five.Seconds()*1000/float64(b.N), "cpu-ms/five")
	b.ReportMetric(five.Seconds()/one.Seconds(), "five/one")
}

// dockerLog returns the lines of a siteLog as Docker stores them, with timestamps in the given layout.
func dockerLog(t testing.TB, log, layout string) string {
	t.Helper()
	var records strings.Builder
	for line := range strings.Lines(log) {
		timestamp, rest, _ := strings.Cut(line, " ")
		at, err := time.Parse(time.RFC3339, timestamp)
		if err != nil {
			t.Fatal(err)
		}
		const delay = 123456789 * time.Nanosecond
		records.WriteString(logtest.JSONLine(at.Format(layout)+" "+rest, "stdout", at.Add(delay)))
	}
	return records.String()
}

// BenchmarkUser measures the search for a user who has only received mail, which reads the whole log. All logs have the
// same lines.
func BenchmarkUser(b *testing.B) {
	const messages = 100_000
	plain := siteLog(maillog.Postfix, messages, 1000)

	for _, log := range []struct{ name, text string }{
		{"plain", plain},
		{"docker", dockerLog(b, plain, "2006-01-02T15:04:05.000000-07:00")},
		{"docker-without-zone", dockerLog(b, plain, time.Stamp)},
	} {
		b.Run("log="+log.name, func(b *testing.B) {
			inputs := withTimestamps(writeLogInput(b, log.text))

			var used time.Duration
			for b.Loop() {
				used += cpuTimeOf(func() {
					if found := newUntimedPass(userQuery("reader")).run(b.Context(), inputs); !found[0].Complete {
						b.Fatal("the search is incomplete")
					}
				})
			}
			b.ReportMetric(float64(b.N*len(log.text))/1e6/used.Seconds(), "MB/cpu-s")
		})
	}
}

package logsearch

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// checkSharedPass fails the test unless each query gets the same result in one pass with the others as alone.
func checkSharedPass(t *testing.T, name string, inputs []stream.Input, queries []Query) {
	t.Helper()
	results := newUntimedPass(queries...).run(t.Context(), inputs)
	for i, q := range queries {
		want := newUntimedPass(q).run(t.Context(), inputs)[0]
		got := results[i]
		if !q.isFromPeer { // only a peer gets the events, and only then are their open messages followed
			got.events = nil
			want.events = nil
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("%s, %+v:\ngot  %+v\n%+v\nwant %+v\n%+v", name, q, got, got.matches(), want, want.matches())
		}
	}
}

// randomTicket returns up to ten queries about a log, with random options.
func randomTicket(log string, random *rand.Rand) []Query {
	queries := append(queriesFor(log, 2+random.IntN(8), random), foreignQuery("joe@absent.example"))
	random.Shuffle(len(queries), func(i, j int) { queries[i], queries[j] = queries[j], queries[i] })

	for i := range queries {
		q := &queries[i]
		if q.Mailbox == "" {
			continue
		}

		servers := netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/30", 8+4*random.IntN(3)))
		q.Servers = []netip.Prefix{servers}
		switch random.IntN(5) {
		case 0:
			q.IsAuthorized = servers.Contains
		case 1:
			q.Mailbox = ""
		case 2:
			q.OmitsOthers = true
		case 3:
			q.Hash = hashWith("key")
			q.Mailbox = q.Hash(q.Mailbox)
			q.isHashed = true
			q.isFromPeer = true
		}
	}
	return queries
}

// asDockerRecords wraps each line in a record of Docker's json-file driver.
func asDockerRecords(log string) string {
	var records strings.Builder
	for line := range strings.Lines(log) {
		records.WriteString(logtest.JSONLine(line, "stdout", testDay))
	}
	return records.String()
}

// withTimestamps returns an input for the same file that recognizes the lines in a container's records.
func withTimestamps(inputs []stream.Input) []stream.Input {
	opts := tail.FileOptions{ParseTimestamp: maillog.New(maillog.Options{}).Timestamp}
	return []stream.Input{tail.NewFile(logPath(inputs), opts)}
}

// writeRotatedInput cuts a log into up to five files at random lines, so that messages span several blocks. The oldest
// file may be compressed, and a damaged one may precede it.
func writeRotatedInput(t *testing.T, log string, random *rand.Rand) []stream.Input {
	t.Helper()
	lines := slices.Collect(strings.Lines(log))
	cutNewest := func() string {
		start := len(lines) - random.IntN(len(lines)/2+1)
		text := strings.Join(lines[start:], "")
		lines = lines[:start]
		return text
	}

	inputs := writeLogInput(t, cutNewest())
	age := 0
	writeOlder := func(suffix, content string) {
		age++
		path := fmt.Sprint(logPath(inputs), ".", age, suffix)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, testDay, testDay.Add(-time.Duration(age)*time.Second)); err != nil {
			t.Fatal(err)
		}
	}

	for range random.IntN(4) {
		writeOlder("", cutNewest())
	}
	if oldest := strings.Join(lines, ""); random.IntN(2) == 0 {
		writeOlder("", oldest)
	} else {
		writeOlder(".gz", compress(t, oldest))
	}
	if random.IntN(4) == 0 {
		writeOlder(".bz2", "BZh91AY")
	}
	return withTimestamps(inputs)
}

func TestSharedPassKeepsResultsOnGeneratedLogs(t *testing.T) {
	random := rand.New(rand.NewPCG(seeds.ForTest(t), 1))
	for range 50 {
		var messages []string
		for range 30 {
			messages = append(messages, ordinaryMail[random.IntN(len(ordinaryMail))])
		}
		if random.IntN(2) == 0 {
			messages[random.IntN(len(messages))] = unusualMail[random.IntN(len(unusualMail))]
		}
		if random.IntN(4) == 0 {
			messages[random.IntN(len(messages))] = postfixBulk
		}

		log := mixMessages(messages, random)
		queries := randomTicket(log, random)
		if random.IntN(4) == 0 {
			log = asDockerRecords(log)
		}
		inputs := writeRotatedInput(t, log, random)
		if random.IntN(4) == 0 {
			inputs = append(inputs, writeRotatedInput(t, mixMessages(messages[:10], random), random)...)
		}
		checkSharedPass(t, log, inputs, queries)
	}
}

func TestSharedPassKeepsResultsOnRecordedLogs(t *testing.T) {
	paths, _ := filepath.Glob("../../replay/testdata/*/*.log*")
	if len(paths) == 0 {
		t.Fatal("the recorded logs are missing")
	}

	const sampleSize = 20
	random := rand.New(rand.NewPCG(seeds.ForTest(t), 1))
	random.Shuffle(len(paths), func(i, j int) { paths[i], paths[j] = paths[j], paths[i] })
	for _, path := range paths[:min(len(paths), sampleSize)] {
		log := readLog(t, path)
		checkSharedPass(t, path, writeRotatedInput(t, log, random), randomTicket(log, random))
	}
}

// In a long log, the searches stop to collect the mail of other addresses, and end, at different blocks.
func TestSharedPassKeepsResultsInBusyDomain(t *testing.T) {
	inputs := writeLogInput(t, ticketLog(maillog.Postfix, 10e6, 1000, "seldom.example"))
	checkSharedPass(t, "site log", inputs, []Query{
		userQuery("first"),
		userQuery("user7"),
		userQuery("reader"),
		{Domain: "ours.example"},
		foreignQuery("kim@seldom.example"),
		foreignQuery("news@firm7.example"),
		byNetwork("198.18.1.177/32"),
	})
}

// Only the start of a container's block is decoded if the block is irrelevant.
func TestOtherQueryDoesNotChangeSampleOfServers(t *testing.T) {
	log := stamp(strings.Repeat("supervisor[1]: still running\n", 1000)+postfixRemote, 1)
	inputs := withTimestamps(writeLogInput(t, asDockerRecords(log)))
	if searchOne(t.Context(), inputs, kimQuery()).Accepted == nil {
		t.Fatal("the message in the container's log was not found")
	}
	checkSharedPass(t, "container log", inputs, []Query{kimQuery(), {Domain: "absent.example"}})
}

func TestUsersOfOneDomainShareParsedLines(t *testing.T) {
	inputs := writeLogInput(t, siteLog(maillog.Postfix, 1000, 2))
	one := newUntimedPass(userQuery("user7"))
	one.run(t.Context(), inputs)
	three := newUntimedPass(userQuery("user7"), userQuery("user8"), userQuery("reader"))
	three.run(t.Context(), inputs)

	if three.parsedBytes != one.parsedBytes {
		t.Errorf("%d bytes were parsed for three users, want %d as for one", three.parsedBytes, one.parsedBytes)
	}
}

func TestOmitsOthersKeepsOnlyMailOfMailbox(t *testing.T) {
	inputs := writeLogInput(t, siteLog(maillog.Postfix, 1000, 1000))
	q := userQuery("user7")
	want := searchOne(t.Context(), inputs, q).Latest

	q.OmitsOthers = true
	got := searchOne(t.Context(), inputs, q)
	if got.Accepted == nil || !reflect.DeepEqual(got.Latest, want) {
		t.Errorf("Latest = %+v, want %+v", got.Latest, want)
	}
	if got.Others.Last() != nil || len(got.Sources) != 1 {
		t.Errorf("Others = %+v, Sources = %+v; want only the user's host", got.Others, got.Sources)
	}
}

// The searches read the journal once, and once more for all of their queued messages.
func TestJournalIsReadOnceForAllQueries(t *testing.T) {
	var records []string
	var queries []Query
	for i := range 5 {
		domain := fmt.Sprintf("firm%d.example", i)
		queries = append(queries, foreignQuery("kim@"+domain))
		lines := strings.NewReplacer("firm.example", domain, "AAAA01", fmt.Sprint("AAAA1", i)).
			Replace(postfixRemote + postfixDeferred)
		for line := range strings.Lines(lines) {
			tag, message, _ := strings.Cut(strings.TrimSpace(line), ": ")
			program, _, _ := strings.Cut(tag, "[")
			records = append(records, logtest.JournalJSON("_UID", "0", "SYSLOG_IDENTIFIER", program, "MESSAGE", message))
		}
	}
	slices.Reverse(records)

	calls := filepath.Join(t.TempDir(), "calls")
	script := logtest.FakeCommand(t, "echo >>"+calls+"\ncat <<'X'\n"+strings.Join(records, "")+"X")
	in := journal.New([]string{"postfix.service"}, journal.Options{Command: []string{script}, TrustedUIDs: []uint32{0}})

	for i, found := range SearchAll(t.Context(), []stream.Input{in}, queries) {
		if got, want := outcome(found.Last()), "queued 192.0.2.10"; got != want {
			t.Errorf("%s: got %q, want %q", queries[i].Mailbox, got, want)
		}
	}
	if count := len(readLog(t, calls)); count != 2 {
		t.Errorf("journalctl has run %d times, want 2", count)
	}
}

func TestSearchAllWithoutQueries(t *testing.T) {
	if results := SearchAll(t.Context(), writeLogInput(t, postfixRemote), nil); len(results) > 0 {
		t.Errorf("got %+v, want no results", results)
	}
}

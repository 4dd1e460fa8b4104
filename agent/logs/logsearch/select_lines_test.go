package logsearch

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func isOurs(name string) bool { return name == "ours.example" }

// userQuery returns the query for one of the users in siteLog.
func userQuery(name string) Query {
	servers := []netip.Prefix{netip.MustParsePrefix("198.51.100.25/32")}
	return Query{Domain: "ours.example", Mailbox: name + "@ours.example", Servers: servers, IsOwnDomain: isOurs}
}

// newUntimedPass returns a pass whose end does not depend on the speed of the machine.
func newUntimedPass(queries ...Query) *pass {
	p := newPass(queries...)
	p.startedAt = time.Now().Add(time.Hour)
	return p
}

// checkSelection fails the test if parsing every line changes the result of a query.
func checkSelection(t *testing.T, name string, inputs []stream.Input, q Query) {
	t.Helper()
	var results [2]Result
	for i := range results {
		p := newUntimedPass(q)
		p.parsesEveryLine = i == 1
		p.searches[0].servers.hasFormatMail = true // the sample takes longer than the search of a small log
		results[i] = p.run(t.Context(), inputs)[0]
	}

	if got, want := results[0], results[1]; !reflect.DeepEqual(got, want) {
		t.Fatalf("%s, %+v:\ngot  %+v\n%+v\nwant %+v\n%+v",
			name, q, got.matches(), got.Sources, want.matches(), want.Sources)
	}
}

// queriesFor returns queries for a random choice of the senders, recipients and clients in a log.
func queriesFor(log string, count int, random *rand.Rand) []Query {
	var queries []Query
	seen := map[string]bool{}
	add := func(key string, q ...Query) {
		if !seen[key] {
			seen[key] = true
			queries = append(queries, q...)
		}
	}

	parser := maillog.New(maillog.Options{})
	for line := range bytes.Lines([]byte(log)) {
		progress := parser.Progress(line, testDay)
		sender := strings.ToLower(string(maillog.UndoSRS(progress.Sender)))
		if _, domain, ok := strings.Cut(sender, "@"); ok {
			add(sender, Query{Domain: domain, Mailbox: sender, IsOwnDomain: isOurs})
			add("recipient "+sender, Query{Recipient: sender, HasReply: func(string) bool { return true }})
		}

		var e maillog.Event
		if parser.Parse(line, testDay, &e) && e.Source.IsValid() {
			client := []netip.Prefix{netip.PrefixFrom(e.Source, e.Source.BitLen())}
			add(e.Source.String(), Query{Clients: client}, Query{Domain: "example", Servers: client})
		}
	}

	random.Shuffle(len(queries), func(i, j int) { queries[i], queries[j] = queries[j], queries[i] })
	return queries[:min(len(queries), count)]
}

func readLog(t *testing.T, path string) string {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	var reader io.Reader = file
	if oldlogs.IsCompressed(path) {
		if reader, err = oldlogs.Decompress(t.Context(), file, path); err != nil {
			t.Fatal(err)
		}
	}
	text, err := io.ReadAll(reader)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestSelectionKeepsResultOnRecordedLogs(t *testing.T) {
	paths, _ := filepath.Glob("../../replay/testdata/*/*.log*")
	if len(paths) == 0 {
		t.Fatal("the recorded logs are missing")
	}

	random := rand.New(rand.NewPCG(1, 1))
	for _, path := range paths {
		log := readLog(t, path)
		inputs := writeLogInput(t, log)
		for _, q := range queriesFor(log, 4, random) {
			checkSelection(t, path, inputs, q)
		}
	}
}

// The samples are searched in short sections, because one unusual line can cause a whole block to be parsed.
func TestSelectionKeepsResultOnParserSamples(t *testing.T) {
	paths, _ := filepath.Glob("../../parse/maillog/testdata/*.txt")
	if len(paths) == 0 {
		t.Fatal("the samples are missing")
	}

	random := rand.New(rand.NewPCG(1, 1))
	for _, path := range paths {
		lines := slices.Collect(strings.Lines(readLog(t, path)))
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.ContainsAny(line[:1], "#\t\n") })
		for section := range slices.Chunk(lines, 15) {
			log := strings.Join(section, "")
			inputs := writeLogInput(t, log)
			for _, q := range queriesFor(log, 6, random) {
				checkSelection(t, log, inputs, q)
			}
		}
	}
}

// ordinaryMail lists the lines of messages whose lines are connected by IDs.
var ordinaryMail = []string{
	postfixRemote + postfixSent + postfixRemoved,
	postfixRemote + postfixDeferred,
	postfixRemote + postfixBounced + postfixRemoved,
	postfixRemote + postfixHeld + postfixRequeued + second(postfixQueued+postfixBounced),
	postfixRemote + postfixSent + postfixRemoved + second(postfixLocal+postfixBounced),
	postfixRemote + postfixSent + strings.ReplaceAll(second(postfixLocal+postfixDeferred), "kim@", "filter@x."),
	postfixRemote + "postfix/smtpd[9]: BBBB02: client=localhost[127.0.0.1]\n" +
		"postfix/qmgr[3]: BBBB02: from=<filter@x.example>, size=900, nrcpt=1 (queue active)\n" +
		second(postfixBounced) +
		"postfix/smtp[4]: AAAA01: to=<anna@ours.example>, relay=127.0.0.1[127.0.0.1]:10024, delay=1, dsn=2.0.0, " +
		"status=sent (250 2.0.0 Ok: queued as BBBB02)\n",
	strings.Replace(postfixRemote, "kim@firm.example", "SRS0=ab=cd=firm.example=kim@ours.example", 1) + postfixSent,
	strings.Replace(postfixRemote, "from=<kim", "from=<prvs=0123abcdef=kim", 1) + postfixSent,
	strings.Replace(postfixRemote, "kim@firm.example", "SRS0=ab=cd=firm.example=prvs=0123abcdef=kim@ours.example", 1),
	"postfix/smtpd[1]: NOQUEUE: reject: CONNECT from out.firm.example[192.0.2.10]: 554 5.7.1 No; proto=SMTP\n",
	postfixDenied,
	eximRemote + eximSent,
	eximRemote + eximDeferred,
	eximRemote + eximSent + second(eximLocal+eximBounced),
}

const postfixDenied = "postfix/smtpd[1]: NOQUEUE: reject: RCPT from out.firm.example[192.0.2.10]: 554 5.7.1 " +
	"<anna@ours.example>: Recipient address rejected: Access denied" + postfixEnvelope

// unusualMail lists the lines of messages that depend on lines without their IDs.
var unusualMail = []string{
	"postfix/smtpd[1]: NOQUEUE: hold: RCPT from out.firm.example[192.0.2.10]: check; from=<x@y.example>\n" +
		postfixRemote,
	"postfix/smtpd[1]: NOQUEUE: client=out.firm.example[192.0.2.10]\n" +
		"postfix/smtpd[1]: proxy-reject: END-OF-MESSAGE: 554 5.7.0 Reject" + postfixEnvelope,
	"MailScanner[6]: New Batch\n" + postfixClient +
		"postfix/cleanup[2]: AAAA01: hold: header Received: x from out.firm.example[192.0.2.10]" + postfixEnvelope,
	"pmg-smtp-filter[6]: CCCC03: moved mail for <x@y.example> to spam quarantine - 1 (rule: Spam)\n" + postfixRemote +
		postfixTo + "dsn=2.5.0, status=sent (250 2.5.0 OK (CCCC03))\n",
	sendmailRemote + sendmailTo + "dsn=5.2.2, stat=Mailbox full\n",
	smtpdConnect + smtpdMessage,
}

// mixMessages returns a log in which the lines of the messages alternate. Each gets a random sender and client, and IDs
// that may have been used before.
func mixMessages(messages []string, random *rand.Rand) string {
	var pending [][]string
	for _, lines := range messages {
		n := random.IntN(100)
		lines = strings.NewReplacer(
			"AAAA01", fmt.Sprintf("AAAA%02d", n), "BBBB02", fmt.Sprintf("BBBB%02d", n),
			"1tPabc", fmt.Sprintf("1tPa%02d", n), "1@firm.example", fmt.Sprintf("%d@ids.test", random.IntN(100)),
			"firm.example", fmt.Sprintf("Firm%d.example", random.IntN(5)), "kim", fmt.Sprint("kim", random.IntN(2)),
			"192.0.2.10", fmt.Sprint("192.0.2.", 10+random.IntN(9)),
		).Replace(lines)
		pending = append(pending, slices.Collect(strings.Lines(lines)))
	}

	var log strings.Builder
	for len(pending) > 0 {
		i := random.IntN(min(len(pending), 3))
		log.WriteString(pending[i][0])
		if pending[i] = pending[i][1:]; len(pending[i]) == 0 {
			pending = slices.Delete(pending, i, i+1)
		}
	}
	return stamp(log.String(), 1)
}

func TestSelectionKeepsResultOnGeneratedLogs(t *testing.T) {
	for seed := range uint64(80) {
		random := rand.New(rand.NewPCG(seed, 1))
		var messages []string
		for range 12 {
			messages = append(messages, ordinaryMail[random.IntN(len(ordinaryMail))])
		}
		if seed%2 == 0 {
			messages = append(messages, unusualMail[random.IntN(len(unusualMail))])
		}

		log := mixMessages(messages, random)
		inputs := writeLogInput(t, log)
		if seed%3 == 0 {
			inputs = withTimestamps(writeLogInput(t, asDockerRecords(log)))
		}
		for _, q := range queriesFor(log, 12, random) {
			checkSelection(t, log, inputs, q)
		}
	}
}

// The search decodes only the records that match, unless their meaning depends on others.
func TestSearchInDockerRecordsFindsOnlyRealLines(t *testing.T) {
	rejection := stamp(strings.Replace(postfixDenied, "Access denied", "User unknown", 1), 1)
	record := func(text string) string { return logtest.JSONLine(text, "stdout", testDay) }
	const nginx = "2026/12/23 08:00:00 [info] 12#12: *7 client 192.0.2.1:50000 connected to 0.0.0.0:993\n"
	middle := strings.Index(rejection, "kim@") + 2
	sender := func(name string) string { return strings.Replace(rejection, "kim@", name+"@", 1) }

	for _, tt := range []struct {
		name, records, user string
		isFound             bool
	}{
		{"whole line", record(rejection), "kim", true},
		{"line in two fragments", record(rejection[:middle]) + record(rejection[middle:]), "kim", true},
		{"color code in the address", record(sender("k\x1b[0mim")), "kim", true},
		{"escape in the address", record(sender("r&d")), "r&d", true},
		{"rest of another line", record("login failed for ") + record(rejection), "kim", false},
		{"rest after a backslash and an n", record(`login failed for \n`) + record(rejection), "kim", false},
		{"forgeable stream", record(nginx) + record(rejection), "kim", false},
	} {
		q := kimQuery()
		q.Mailbox = tt.user + "@firm.example"
		q.OmitsOthers = true
		found := searchOne(t.Context(), withTimestamps(writeLogInput(t, tt.records)), q)
		if got := found.Rejected != nil; got != tt.isFound {
			t.Errorf("%s: found the rejection: %t, want %t", tt.name, got, tt.isFound)
		}
	}
}

func TestSelectionKeepsForgedEximLinesUntrusted(t *testing.T) {
	const forged = "2026-12-23 10:12:01 1tPabc-000123-4X <= kim@firm.example H=out.firm.example [192.0.2.10] " +
		"P=esmtps S=900\n"
	for _, unfinished := range []string{
		"2026-12-23 10:12:00 cwd=/home/joe/x\n",
		"2026-12-23 10:12:00 1tPabb-000123-4X <= joe@ours.example U=joe P=local S=310 for \"a\nb\n",
	} {
		log := unfinished + forged
		checkSelection(t, log, writeLogInput(t, log), kimQuery())
		checkSelection(t, log, withTimestamps(writeLogInput(t, asDockerRecords(log))), kimQuery())
	}
}

// An address can continue for only 8 kB. That distance includes the lines that a search does not need.
func TestSelectionKeepsEximLinesFarAfterOpenAddress(t *testing.T) {
	log := "2026-12-23 10:12:00 1tPabb-000123-4X <= kim@firm.example U=joe P=local S=310 for \"a\n" +
		strings.Repeat("2026-12-23 10:12:01 Start queue run: pid=4100\n", 500) +
		"2026-12-23 10:12:02 1tPabc-000123-4X <= kim@firm.example H=out.firm.example [192.0.2.10] P=esmtps S=900\n"

	checkSelection(t, "plain", writeLogInput(t, log), kimQuery())
	checkSelection(t, "Docker", withTimestamps(writeLogInput(t, asDockerRecords(log))), kimQuery())
}

func TestCheckForOpenAddressEndsAtCheckedLine(t *testing.T) {
	const text = "one\ntwo\nthree\nfour\n"
	sel := selection{block: &reread.Block{}}
	part := newBlockPart([]byte("zero\n"), []byte(text))
	linesBeforeLast := func() string {
		return fmt.Sprintf("%s", slices.Collect(sel.linesBefore(part, strings.Index(text, "four"))))
	}

	if got, want := linesBeforeLast(), "[three two one zero]"; got != want {
		t.Errorf("the lines to check are %s, want %s", got, want)
	}

	// The checked line may itself end within an address.
	sel.mayContinueAddress(part, strings.Index(text, "two"))
	if got, want := linesBeforeLast(), "[three two]"; got != want {
		t.Errorf("after the check of the second line, the lines to check are %s, want %s", got, want)
	}
}

func TestSelectionKeepsRepeatedRejection(t *testing.T) {
	rejection := strings.Replace(postfixDenied, "Access denied", "User unknown", 1)
	log := stamp(rejection+"last message repeated 2 times\n", 1)
	checkSelection(t, log, writeLogInput(t, log), byNetwork("192.0.2.10/32"))
}

func TestSearchEndsAtSizeLimitOnlyAfterMatch(t *testing.T) {
	for _, accepted := range []*Match{nil, new(Match)} {
		p := newUntimedPass(Query{Domain: "firm.example"})
		s := p.searches[0]
		s.result.Accepted = accepted
		searchText := func(text string) {
			p.searchBlock(&reread.Block{Size: maxBytesAfterMatch, Relevant: p.isRelevant([]byte(text))})
		}

		searchText("other.example")
		if s.hasEnded {
			t.Error("the search ends after an irrelevant block")
		}
		searchText("firm.example")
		if s.hasEnded != (accepted != nil) {
			t.Errorf("with the accepted message %v, the search has ended = %t", accepted, s.hasEnded)
		}
	}
}

// siteLog returns a log that ends before testDay, with about 1 kB for each message. One message in ten is from one of
// 1000 users, who send from the given number of hosts. The user "first" has sent only the first message.
func siteLog(server maillog.MTA, messages, hosts int) string {
	var log strings.Builder
	random := rand.New(rand.NewPCG(1, 1))
	for n := range messages {
		at := testDay.Add(time.Duration(n-messages) * time.Second).Format(time.RFC3339)
		line := func(format string, args ...any) { fmt.Fprintf(&log, at+" mx1 "+format+"\n", args...) }

		sender := fmt.Sprintf("news@firm%d.example", n%997)
		client := fmt.Sprintf("198.18.%d.%d", n%997/200, n%997%200)
		if n%10 == 0 {
			sender = fmt.Sprintf("user%d@ours.example", n/10%1000)
			client = fmt.Sprintf("198.19.%d.%d", n/10%hosts/200, n/10%hosts%200)
		}
		if n == 0 {
			sender = "first@ours.example"
		}
		recipient := fmt.Sprintf("user%d@ours.example", random.IntN(1000))

		if server == maillog.Exim {
			id := fmt.Sprintf("1tP%03x-%06x-4X", n/4096, n)
			line("exim[1]: %s <= %s H=out.example [%s] P=esmtps S=4100 id=%x@ids.test",
				id, sender, client, random.Uint64())
			line("exim[2]: %s => user <%s> R=local_user T=dovecot_lmtp C=\"250 2.0.0 Saved\"", id, recipient)
			line("exim[2]: %s Completed", id)
		} else {
			id := fmt.Sprintf("%010X", random.Uint64()>>24)
			line("postfix/smtpd[1]: connect from out.example[%s]", client)
			line("postfix/smtpd[1]: %s: client=out.example[%s]", id, client)
			line("postfix/cleanup[2]: %s: message-id=<%x@ids.test>", id, random.Uint64())
			line("postfix/qmgr[3]: %s: from=<%s>, size=4100, nrcpt=1 (queue active)", id, sender)
			line("postfix/smtpd[1]: disconnect from out.example[%s] ehlo=1 mail=1 rcpt=1 data=1 quit=1", client)
			line("postfix/lmtp[4]: %s: to=<%s>, relay=mx1[private/lmtp], delay=1, dsn=2.0.0, status=sent (250 Saved)",
				id, recipient)
			line("postfix/qmgr[3]: %s: removed", id)
		}
		for _, user := range []string{recipient, "reader@ours.example"} {
			line("dovecot: imap-login: Login: user=<%s>, method=PLAIN, rip=203.0.113.9, lip=198.51.100.25, mpid=4100, "+
				"TLS, session=<s%x>", user, n)
		}
	}
	return log.String()
}

func TestSearchForUserParsesFewLines(t *testing.T) {
	for server, messages := range map[maillog.MTA]int{maillog.Postfix: 13_000, maillog.Exim: 20_000} { // three blocks
		log := siteLog(server, messages, 1000)
		inputs := writeLogInput(t, log)

		for user, hasMail := range map[string]bool{"first": true, "user7": true, "reader": false} {
			p := newUntimedPass(userQuery(user))
			found := p.run(t.Context(), inputs)[0]

			if (found.Accepted != nil) != hasMail || len(found.Sources) != maxSources || !found.Complete {
				t.Errorf("%s, %s: got %+v with %d sources", server, user, found.Latest, len(found.Sources))
			}
			if limit := int64(len(log) / 25); p.parsedBytes > limit {
				t.Errorf("%s, %s: %d bytes were parsed, want at most %d", server, user, p.parsedBytes, limit)
			}
		}
		checkSelection(t, server.String(), inputs, userQuery("first"))
	}
}

// A blocked server has no recent mail, so it must be found behind any amount of mail from the others.
func TestOldHostOfDomainIsFoundWhileSourcesHaveRoom(t *testing.T) {
	old := stamp(strings.ReplaceAll(postfixRemote+postfixSent, "kim@firm", "kim@ours"), 24)
	inputs := writeLogInput(t, old+siteLog(maillog.Postfix, 6000, maxSources-1))
	found := newUntimedPass(userQuery("reader")).run(t.Context(), inputs)[0]
	if n := len(found.Sources); n != maxSources || found.Sources[n-1].Addr != partner {
		t.Errorf("Sources = %+v, want %d that end with %s", found.Sources, maxSources, partner)
	}
}

func BenchmarkSearch(b *testing.B) {
	hashedQuery := userQuery("reader")
	hashedQuery.Hash = hashWith("key")
	hashedQuery.Mailbox = hashedQuery.Hash(hashedQuery.Mailbox)
	hashedQuery.isHashed = true

	for _, site := range []struct {
		name  string
		mta   maillog.MTA
		hosts int
	}{{"postfix", maillog.Postfix, 1000}, {"postfix-webmail", maillog.Postfix, 2}, {"exim", maillog.Exim, 1000}} {
		b.Run(site.name, func(b *testing.B) {
			inputs := writeLogInput(b, siteLog(site.mta, 100_000, site.hosts))
			for name, q := range map[string]Query{
				"absent":       {Domain: "absent.example"},
				"user":         userQuery("user7"),
				"user-no-mail": userQuery("nobody"),
				"user-imap":    userQuery("reader"),
				"own-domain":   {Domain: "ours.example"},
				"other-domain": {Domain: "firm7.example"},
				"client":       byNetwork("198.18.1.177/32"),
				"peer":         hashedQuery,
			} {
				b.Run(name, func(b *testing.B) {
					for b.Loop() {
						b.SetBytes(searchOne(b.Context(), inputs, q).BytesSearched)
					}
				})
			}
		})
	}
}

// An envelope line of the reject log has no timestamp, but can also end within an address.
func TestSelectionKeepsEximLinesFarAfterOpenEnvelope(t *testing.T) {
	log := "2026-12-23 10:12:00 1tPabb-000123-4X F=<joe@ours.example> rejected by non-SMTP ACL: no\n" +
		"Envelope-to: <\"1tPabc-000123-4X\n" +
		strings.Repeat("2026-12-23 10:12:01 Start queue run: pid=4100\n", 500) +
		"2026-12-23 10:12:02 1tPabc-000123-4X <= kim@firm.example H=out.firm.example [192.0.2.10] P=esmtps S=900\n"

	checkSelection(t, "plain", writeLogInput(t, log), kimQuery())
}

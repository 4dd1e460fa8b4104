package maillog

import (
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	eximTimestamp = "2026-03-02 12:00:00 "

	websiteCall  = eximTimestamp + "cwd=/home/anna/a 3 args: /usr/sbin/sendmail -t -i"
	deliveryCall = eximTimestamp + "cwd=/var/spool/exim 3 args: /usr/sbin/exim -Mc 1rgXyz-0001Ab-Cd"
	badCommand   = eximTimestamp + `SMTP syntax error in "FOO" H=(pc) [192.0.2.7] unrecognized command`
	badRecipient = eximTimestamp + "H=(pc) [192.0.2.7] F=<a@example.net> rejected RCPT <x@example.org>: Unknown user"

	aboutMessage    = eximTimestamp + "1rgXyz-0001Ab-Cd "
	remoteArrival   = aboutMessage + "<= a@example.net H=(pc) [192.0.2.7] P=esmtp S=300"
	loginArrival    = aboutMessage + "<= bob@example.org H=(pc) [192.0.2.7] P=esmtpa A=plain:bob@example.org S=300"
	unknownBounce   = aboutMessage + "** x@example.org: Unrouteable address"
	messageComplete = aboutMessage + "Completed"
)

var eximReadTime = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

// endOfDirectory is too long for a file name, so that the lines after it are genuine.
var endOfDirectory = eximTimestamp + strings.Repeat("x", maxFileNameLen)

func eximFileOptions(t *testing.T) Options {
	traps := new(Traps)
	if err := traps.Add("trap@example.org"); err != nil {
		t.Fatal(err)
	}
	return Options{
		MultipleLogs: true,
		Recipients:   true,
		Outgoing:     true,
		Clustered:    true,
		Traps:        traps,
		Domains:      []string{"example.org"},
	}
}

// selectMainLog prepares p for the lines of Exim's main log, whose reject log is read too.
func selectMainLog(p *Parser) *Parser {
	p.SwitchLog("mainlog", Auto)
	p.SetReadsRejectLog(true)
	return p
}

// countCharges returns how many of the lines have a result that can count against a client or an account.
func countCharges(p *Parser, lines ...string) (count int) {
	credit := []Kind{None, Delivered, Recipient, AuthSuccess, OutboundDelivery}
	for _, line := range lines {
		var e Event
		p.Parse([]byte(line), eximReadTime, &e)

		var out Outgoing
		isOfAccount := e.Login != nil || p.Outgoing(&out) && out.SenderKind != ByProgram
		delivery, _ := p.Delivery()
		if !slices.Contains(credit, e.Kind) || e.RevokesDelivery || isOfAccount || delivery.State == NoRecipient {
			count++
		}
	}
	return count
}

func TestDirectoryOfCallerChargesNobody(t *testing.T) {
	for name, lines := range map[string][]string{
		"unknown recipient": {badRecipient},
		"protocol error":    {badCommand},
		"failed login":      {eximTimestamp + "plain authenticator failed for (pc) [192.0.2.7]: 535 Incorrect"},
		"DNSBL rejection":   {strings.Replace(badRecipient, "Unknown user", "listed at bl.example.net", 1)},
		"storm":             {eximTimestamp + "SMTP connection from [192.0.2.7]:4711 closed by QUIT"},
		"bounce":            {remoteArrival, unknownBounce, messageComplete},
		"discarded message": {remoteArrival, aboutMessage + "=> blackhole (DATA ACL discarded recipients)"},
		"trap at arrival":   {remoteArrival + " for trap@example.org"},
		"trap at delivery":  {remoteArrival, aboutMessage + "=> trap <trap@example.org> R=users T=box"},
		"spam of a login":   {loginArrival, aboutMessage + "** x@example.net: Unrouteable address"},
		"line of Postfix":   {postfixReject},
		"line of Dovecot": {
			"Mar  2 12:00:00 imap-login: Info: Disconnected (auth failed, 9 attempts in 2 secs): user=<bob>, " +
				"method=PLAIN, rip=192.0.2.7, lip=192.0.2.1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := selectMainLog(New(eximFileOptions(t)))
			if countCharges(p, slices.Concat([]string{deliveryCall}, lines)...) == 0 {
				t.Error("the lines do not count after Exim's own call")
			}

			// The directory imitates the end of its entry, and then one of Exim's own calls.
			p = selectMainLog(New(eximFileOptions(t)))
			if n := countCharges(p, slices.Concat([]string{websiteCall, deliveryCall}, lines)...); n != 0 {
				t.Errorf("%d lines count after a website's call, want 0", n)
			}
		})
	}
}

func TestMessageWithOneDoubtfulLineChargesNobody(t *testing.T) {
	for name, lines := range map[string][]string{
		"arrival": {websiteCall, remoteArrival, endOfDirectory, unknownBounce, messageComplete},
		"bounce":  {remoteArrival, websiteCall, unknownBounce, endOfDirectory, messageComplete},
	} {
		if n := countCharges(selectMainLog(New(eximFileOptions(t))), lines...); n != 0 {
			t.Errorf("with a doubtful %s, %d lines count, want 0", name, n)
		}
	}
}

func TestDoubtfulLineEarnsCredit(t *testing.T) {
	p := selectMainLog(New(eximFileOptions(t)))
	for _, tt := range []struct {
		line string
		want Kind
	}{
		{remoteArrival, Delivered},
		{aboutMessage + "=> bob <bob@example.org> R=users T=box", Recipient},
		{loginArrival, AuthSuccess},
		{strings.Replace(remoteArrival, "2026", "2036", 1), None},
	} {
		var e Event
		p.Parse([]byte(websiteCall), eximReadTime, &e)
		p.Parse([]byte(tt.line), eximReadTime, &e)
		if e.Kind != tt.want {
			t.Errorf("%q yields the kind %s, want %s", tt.line, e.Kind, tt.want)
		}
	}
}

func TestEndOfEximEntry(t *testing.T) {
	name := strings.Repeat("x", 200)
	longPath := func(size int) []string { return slices.Repeat([]string{name[:98] + "/"}, size/100) }
	almostFullEntry := append([]string{eximTimestamp + "cwd=/home/anna/a"}, longPath(8000)...)
	postfixArguments := postfixReject[strings.Index(postfixReject, "postfix/"):]
	longOffence := strings.Replace(badRecipient, "F=<a", "F=<"+name, 1)

	for _, tt := range []struct {
		name  string
		lines []string
		want  int
	}{
		{"two names", []string{websiteCall, name + "/", name + "/", badCommand}, 0},
		{"a name that is too long", []string{websiteCall, name, name, badCommand}, 1},
		{"a line that is too long", []string{websiteCall, longOffence}, 1},
		{"a line that goes on in the arguments", []string{websiteCall, longOffence + " 2 args: " + name}, 0},
		{"a line that Exim has truncated", []string{websiteCall, longOffence + eximOverflowText}, 0},
		{"more than PATH_MAX", slices.Concat([]string{websiteCall}, longPath(7900), []string{badCommand}), 0},
		{"more than Exim logs", slices.Concat([]string{websiteCall}, longPath(8200), []string{badCommand}), 1},
		{
			"a call that begins within another",
			slices.Concat(almostFullEntry, []string{websiteCall}, longPath(900), []string{badCommand}),
			0,
		},
		{"further arguments", []string{eximTimestamp + "... " + postfixArguments}, 0},
	} {
		if got := countCharges(selectMainLog(New(eximFileOptions(t))), tt.lines...); got != tt.want {
			t.Errorf("%s: %d lines count, want %d", tt.name, got, tt.want)
		}
	}
}

func TestEndOfWriteEndsEximEntry(t *testing.T) {
	for _, tt := range []struct {
		endsWrite bool
		delay     time.Duration
		want      Kind
	}{
		{true, time.Second, ProtocolError},
		{true, maxWriteDelay, None},
		{false, time.Hour, None},
	} {
		p := selectMainLog(New(eximFileOptions(t)))

		// The end of an earlier write says nothing about the call.
		countCharges(p, websiteCall)
		p.EndWrite(eximReadTime)
		countCharges(p, websiteCall)
		if tt.endsWrite {
			p.EndWrite(eximReadTime)
		}

		var e Event
		p.Parse([]byte(badCommand), eximReadTime.Add(tt.delay), &e)
		if e.Kind != tt.want {
			t.Errorf("%+v: got the kind %s", tt, e.Kind)
		}
	}
}

func TestDoubtfulRejectionCountsOnceFromRejectLog(t *testing.T) {
	mainLog := []string{badRecipient, websiteCall, badRecipient, badRecipient}
	rejectLog := []string{badRecipient, badRecipient, badRecipient}
	for _, order := range [][]string{{"mainlog", "rejectlog"}, {"rejectlog", "mainlog"}} {
		p := selectMainLog(New(eximFileOptions(t)))
		count := 0
		for _, log := range order {
			p.SwitchLog(log, Auto)
			for _, line := range map[string][]string{"mainlog": mainLog, "rejectlog": rejectLog}[log] {
				var e Event
				if p.Parse([]byte(line), eximReadTime, &e) && e.Kind == UnknownRecipient {
					count++
				}
			}
		}
		if count != len(rejectLog) {
			t.Errorf("in the order %q, %d rejections count, want %d", order, count, len(rejectLog))
		}
	}
}

func TestDoubtfulLineCountsWithoutRejectLog(t *testing.T) {
	if n := countCharges(New(Options{}), websiteCall, badRecipient); n != 1 {
		t.Errorf("%d lines count, want 1", n)
	}
}

func TestEximEntrySurvivesRestart(t *testing.T) {
	for _, before := range [][]string{{websiteCall}, {websiteCall, remoteArrival}, {aboutMessage + `<= "a`}} {
		opts := eximFileOptions(t)
		p := selectMainLog(New(opts))
		countCharges(p, before...)

		p = selectMainLog(restart(t, p, opts))
		if n := countCharges(p, badCommand, unknownBounce+"/"); n != 0 {
			t.Errorf("after %q and a restart, %d lines count, want 0", before, n)
		}
	}
}

func TestDoubtfulLineReleasesNoHeldEvent(t *testing.T) {
	opts := eximFileOptions(t)
	opts.HoldEvents = true
	p := selectMainLog(New(opts))
	countCharges(p, remoteArrival, unknownBounce)
	if !p.HasHeldEvents() {
		t.Fatal("the bounce is not held")
	}

	later := []byte("2026-03-02 12:30:00 Start queue run: pid=7")
	countCharges(p, websiteCall)
	if line := p.ReleaseBefore(later, eximReadTime, new(Event)); line != nil {
		t.Errorf("a doubtful line has released %q", line)
	}
	countCharges(p, endOfDirectory)
	if p.ReleaseBefore(later, eximReadTime, new(Event)) == nil {
		t.Error("a genuine line has not released the bounce")
	}
}

// TestNewlineInLocalAddress needs neither +arguments nor a reject log.
func TestNewlineInLocalAddress(t *testing.T) {
	const localArrival = aboutMessage + "<= anna@example.org U=anna P=local S=310 "
	for _, tt := range []struct {
		before   []string
		isForged bool
	}{
		{[]string{localArrival + `for "a`}, true},
		{[]string{localArrival + `T="5\" disk" for "a"."b\"`}, true},
		{[]string{localArrival + `for a\`}, true},
		{[]string{localArrival + "for \"a\\\x1b[0m\".\"b"}, true},
		{[]string{aboutMessage + `<= "a H=(pc) [192.0.2.1]`}, true},
		{[]string{aboutMessage + `F=<"a`}, true},
		{[]string{`Envelope-from: <"a`}, true},
		{[]string{`Envelope-to: <b@example.org>`, `    <c@example.org>`, `    <"a`}, true},
		{[]string{localArrival + `T="5\" disk" for "a b"@example.org`}, false},

		// A remote client cannot hide its next lines.
		{[]string{aboutMessage + `<= a@example.net H=(a"b) [192.0.2.7] P=esmtp S=300`}, false},
		{[]string{eximTimestamp + `SMTP syntax error in "a"b" H=(pc) [192.0.2.7] unrecognized command`}, false},
		{[]string{`Envelope-to: <b@example.org>`, `T To: b@example.org,`, `    <"a`}, false},
	} {
		p := New(Options{})
		countCharges(p, tt.before...)
		if isForged := countCharges(p, badRecipient) == 0; isForged != tt.isForged {
			t.Errorf("after %q, the next line is ignored: %t, want %t", tt.before, isForged, tt.isForged)
		}
	}
}

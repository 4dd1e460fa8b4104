package replay

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file reads the bans in fail2ban's log. Its lines are made in fail2ban/server/actions.py, and what stands in front of them in
// getVerbosityFormat of fail2ban/helpers.py. Stamps are local time, with a comma in front of the milliseconds:
//
//	2026-03-02 10:00:00,123 fail2ban.actions        [415]: NOTICE  [postfix-sasl] Ban 192.0.2.1
//	2026-03-02 10:10:00,456 fail2ban.actions        [415]: NOTICE  [postfix-sasl] Unban 192.0.2.1
//
// "Restore Ban" is a ban that outlived a restart, "Reban" one that a firewall had lost, and "Repeal Ban" ends one when fail2ban stops.
// In syslog and the journal the same text stands behind their own stamps.

// fail2banLine matches the beginning of a line of fail2ban's log, also after a stamp of syslog.
var fail2banLine = regexp.MustCompile(`(?m)^[^#\n]*\bfail2ban(-server|\.[a-z]+)?\s*(\[\d+\])?\s*: `)

// mailJails are words in the names of jails that close the ports of mail servers. Bans of other jails, such as sshd, say
// nothing about mail.
var mailJails = []string{"postfix", "exim", "sendmail", "smtp", "sasl", "dovecot", "courier", "cyrus", "imap", "pop3", "sieve", "mail", "spam", "recidive"}

// bans are the bans of fail2ban, by address.
type bans struct {
	hosts map[netip.Addr]*banned
	jails map[string]int // number of bans by jail, for the jails that count
	other map[string]int // the same for the other jails
	named []string       // jails that count whatever their name is
	since time.Time      // the time of the first line with a stamp, and of the last
	last  time.Time
}

// banned is what is known about one address.
type banned struct {
	bans     []ban
	accepted int // messages accepted from it in the mail logs
	lost     int // how many of these came while it was banned
}

// ban is one ban. If nothing ends it, it lasts until the end of the log.
type ban struct {
	jail        string
	from, until time.Time
}

// covers reports whether the address was banned at a time.
func (b *ban) covers(at time.Time) bool {
	return !at.Before(b.from) && (b.until.IsZero() || at.Before(b.until))
}

func newBans(named []string) *bans {
	return &bans{hosts: map[netip.Addr]*banned{}, jails: map[string]int{}, other: map[string]int{}, named: named}
}

// read reads one log.
func (b *bans) read(l *replayLog) error {
	stamps := maillog.New(maillog.Options{})
	for {
		line, err := l.next()
		if len(line) > 0 {
			l.number++
			b.line(line, func() (time.Time, bool) { return banTime(line, stamps, l.ref) })
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return l.fault(err)
		}
	}
}

// banTime reads the stamp of a line, in the format of fail2ban or of syslog.
func banTime(line []byte, stamps *maillog.Parser, ref time.Time) (time.Time, bool) {
	if n := len(time.DateTime); len(line) > n {
		if at, err := time.ParseInLocation(time.DateTime, string(line[:n]), time.Local); err == nil {
			return at, true
		}
	}
	return stamps.Stamp(line, ref)
}

// line reads one line. A line without a ban is only used to find out which time the log covers.
func (b *bans) line(line []byte, stamp func() (time.Time, bool)) {
	jail, begins, a, ok := banOf(line)
	if !ok && !b.since.IsZero() {
		return
	}
	if at, ok := stamp(); ok {
		if b.since.IsZero() {
			b.since = at
		}
		b.last = at
	}
	if !ok {
		return
	}
	if !b.counts(jail) {
		if begins {
			b.other[jail]++
		}
		return
	}
	h := b.hosts[a]
	if h == nil {
		h = &banned{}
		b.hosts[a] = h
	}
	open := slices.IndexFunc(h.bans, func(x ban) bool { return x.jail == jail && x.until.IsZero() })
	switch {
	case begins && open < 0:
		b.jails[jail]++
		h.bans = append(h.bans, ban{jail: jail, from: b.last})
	case !begins && open >= 0:
		h.bans[open].until = b.last
	case !begins: // it was banned before the log begins
		b.jails[jail]++
		h.bans = append(h.bans, ban{jail: jail, until: b.last})
	}
}

// counts reports whether a jail closes the ports of a mail server.
func (b *bans) counts(jail string) bool {
	if len(b.named) > 0 {
		return slices.Contains(b.named, jail)
	}
	return IsMailJail(jail)
}

// IsMailJail reports whether the name of a jail suggests that it closes the ports of a mail server.
func IsMailJail(jail string) bool {
	name := strings.ToLower(jail)
	return slices.ContainsFunc(mailJails, func(word string) bool { return strings.Contains(name, word) })
}

// banOf reads the jail and what follows it in a line, such as "Ban 192.0.2.1".
func banOf(line []byte) (jail string, begins bool, a netip.Addr, ok bool) {
	end := bytes.LastIndex(line, []byte("] "))
	if end < 0 {
		return "", false, a, false
	}
	text := line[end+2:]
	for _, w := range [...]struct {
		word   string
		begins bool
	}{{"Ban ", true}, {"Unban ", false}, {"Restore Ban ", true}, {"Reban ", true}, {"Repeal Ban ", false}} {
		rest, found := bytes.CutPrefix(text, []byte(w.word))
		if !found {
			continue
		}
		if i := bytes.IndexAny(rest, " ,"); i >= 0 {
			rest = rest[:i]
		}
		a, err := netip.ParseAddr(string(rest)) // a jail can ban things that are no addresses
		begin := bytes.LastIndexByte(line[:end], '[')
		if err != nil || begin < 0 || !bytes.Contains(line[:begin], []byte("fail2ban")) {
			return "", false, a, false
		}
		return string(line[begin+1 : end]), w.begins, a.Unmap().WithZone(""), true
	}
	return "", false, a, false
}

// delivered counts accepted messages of a source. n is negative if a message turns out not to be accepted.
func (b *bans) delivered(source netip.Addr, at time.Time, n int) {
	h := b.hosts[source]
	if h == nil {
		return
	}
	h.accepted = max(0, h.accepted+n)
	if n > 0 && slices.ContainsFunc(h.bans, func(x ban) bool { return x.covers(at) }) {
		h.lost += n
	}
	h.lost = min(h.lost, h.accepted)
}

// within removes the bans that ended before the mail logs begin, and those that began after their end.
func (b *bans) within(since, until time.Time) {
	for a, h := range b.hosts {
		h.bans = slices.DeleteFunc(h.bans, func(x ban) bool { return !x.until.IsZero() && x.until.Before(since) || x.from.After(until) })
		if len(h.bans) == 0 {
			delete(b.hosts, a)
		}
	}
}

// words names the jails that banned a host.
func (h *banned) words() string {
	var jails []string
	for _, x := range h.bans {
		if !slices.Contains(jails, x.jail) {
			jails = append(jails, x.jail)
		}
	}
	slices.Sort(jails)
	return fmt.Sprintf("banned %dx by %s", len(h.bans), strings.Join(jails, ", "))
}

// countWords lists names with their numbers, the largest number first.
func countWords(m map[string]int) string {
	names := make([]string, 0, len(m))
	for n := range m {
		names = append(names, n)
	}
	slices.SortFunc(names, func(a, b string) int {
		if m[a] != m[b] {
			return m[b] - m[a]
		}
		return strings.Compare(a, b)
	})
	for i, n := range names {
		names[i] = fmt.Sprintf("%s (%d)", n, m[n])
	}
	return strings.Join(names, ", ")
}

// firstBanTime returns the first stamp near the start of a log.
func firstBanTime(head []byte, stamps *maillog.Parser, ref time.Time) (time.Time, bool) {
	for line := range bytes.Lines(head) {
		if at, ok := banTime(line, stamps, ref); ok {
			return at, true
		}
	}
	return time.Time{}, false
}

//go:build linux

package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"time"
)

// This file generates the logs and the lists of blocks.

const (
	week     = 7 * 24 * time.Hour
	spamtrap = "trap@example.org"

	// lookupUser sends only the first message of the log, so that both builds must search all of it. After a match, a
	// search ends within 1.5 seconds, however little it has read.
	lookupUser = "first@example.org"
)

// These tickets are about the log of writeOrdinaryMail. It has some mail from firm7.example and from the two users, but
// none from the other senders.
const (
	ticketWithOneMailbox    = "Mail from joe@absent.example does not arrive."
	ticketWithFiveMailboxes = "Mail from joe@absent.example, kim@partner.example and news@firm7.example " +
		"does not arrive for user2@example.org and user3@example.org."
)

// bot returns the address of the attacker with the given number. Of the first attackers, four in five use IPv4.
func bot(n int) netip.Addr {
	const ipv4Count = 1 << 16 // all of 198.18.0.0/16
	if index := n - n/5; n%5 != 4 && index < ipv4Count {
		const stride = 40507 // odd, so that no address is repeated
		host := index * stride % ipv4Count
		return netip.AddrFrom4([4]byte{198, 18, byte(host >> 8), byte(host)})
	}
	const siteCount = 0x7000
	return netip.MustParseAddr(fmt.Sprintf("2001:db8:%x:%x::25", n*7919%siteCount+1, n/siteCount+1))
}

func sender(n int) string { return fmt.Sprintf("198.19.%d.%d", 192+n/250%64, n%250+1) }
func home(n int) string   { return fmt.Sprintf("198.19.%d.%d", 128+n/250%64, n%250+1) }

// appendFile appends what write produces to a file, which it creates if necessary.
func appendFile(path string, write func(io.Writer)) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}

	buffer := bufio.NewWriterSize(f, 1<<20)
	write(buffer)
	return errors.Join(buffer.Flush(), f.Close())
}

// A recordFormat returns what a log file has for a line that was logged at the given time.
type recordFormat func(line, timestamp string) string

func plainRecord(line, _ string) string { return line }

func dockerRecord(line, timestamp string) string {
	text, _ := json.Marshal(line) // a string always has an encoding
	return fmt.Sprintf(`{"log":%s,"stream":"stdout","time":%q}`+"\n", text, timestamp)
}

// writeOrdinaryMail writes a week of a site's log, until an hour ago. Each message takes 1.2 kB, with two logins.
func writeOrdinaryMail(w io.Writer, messages int, record recordFormat) {
	random := rand.New(rand.NewPCG(1, 1))
	start := time.Now().Add(-time.Hour - week)
	for n := range messages {
		at := start.Add(week / time.Duration(messages) * time.Duration(n)).Format(time.RFC3339)
		line := func(format string, args ...any) {
			fmt.Fprint(w, record(fmt.Sprintf(at+" mx "+format+"\n", args...), at))
		}
		id := fmt.Sprintf("4B%08X", n)
		firm := random.IntN(messages / 16)
		user := random.IntN(messages / 32)

		// One message in ten is from a user.
		from := fmt.Sprintf("news@firm%d.example", firm)
		client := fmt.Sprintf("out.firm%d.example[%s]", firm, sender(firm))
		smtpd := fmt.Sprintf("postfix/smtpd[%d]:", 800+n%90)
		login := ""
		if n%10 == 0 {
			author := n / 10 % (messages / 32)
			from = fmt.Sprintf("user%d@example.org", author)
			if n == 0 {
				from = lookupUser
			}
			client = "unknown[" + home(author) + "]"
			smtpd = fmt.Sprintf("postfix/submission/smtpd[%d]:", 900+n%90)
			login = ", sasl_method=PLAIN, sasl_username=" + from
		}

		line("%s connect from %s", smtpd, client)
		line("%s %s: client=%s%s", smtpd, id, client, login)
		line("postfix/cleanup[701]: %s: message-id=<%d@firm%d.example>", id, n, firm)
		line("postfix/qmgr[700]: %s: from=<%s>, size=4100, nrcpt=1 (queue active)", id, from)
		line("%s disconnect from %s ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5", smtpd, client)
		line("postfix/lmtp[720]: %s: to=<user%d@example.org>, relay=mx[private/dovecot-lmtp], delay=0.1, "+
			"delays=0/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 Saved)", id, user)
		line("postfix/qmgr[700]: %s: removed", id)
		for _, reader := range []int{user, random.IntN(messages / 32)} {
			line("dovecot: imap-login: Login: user=<user%d@example.org>, method=PLAIN, rip=%s, lip=192.0.2.25, "+
				"mpid=4100, TLS, session=<s%xu%d>", reader, home(reader), n, reader)
		}
	}
}

// writeAttack writes the log lines of the bots from first to before last. One in 50 guesses recipients, and the others
// write to a spamtrap.
func writeAttack(w io.Writer, first, last int) {
	at := time.Now().Format(time.RFC3339)
	for n := first; n < last; n++ {
		reject := func(recipient string) {
			fmt.Fprintf(w, "%s mx postfix/smtpd[%d]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: "+
				"Recipient address rejected: User unknown in local recipient table; from=<a@bot%d.example> to=<%[4]s> "+
				"proto=ESMTP helo=<bot%[5]d.example>\n", at, 1000+n%30000, bot(n), recipient, n)
		}

		if n%50 != 1 {
			reject(spamtrap)
			continue
		}
		for guess := range 14 {
			reject(fmt.Sprintf("x%dq%d@example.org", n*7+guess, guess))
		}
	}
}

// writeExport writes the blocks of the first bots, in the format of export.
func writeExport(w io.Writer, bots int) {
	until := time.Now().Add(48 * time.Hour).UTC().Format(time.RFC3339)
	for n := range bots {
		client := netip.PrefixFrom(bot(n), min(bot(n).BitLen(), 64)).Masked()
		fmt.Fprintf(w, `{"kind":"block","prefix":"%s","cause":"dictionary","scope":"mx","until":"%s"}`+"\n", client, until)
	}
}

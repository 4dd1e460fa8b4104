package agenttest

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// WithSpamtrap is an Option that makes trap@example.org a spamtrap. The lines from AttackLines cause blocks only with
// this option.
func WithSpamtrap(o *wiring.Options) {
	o.Config.Traps = new(maillog.Traps)
	if err := o.Config.Traps.Add("trap@example.org"); err != nil {
		panic(err)
	}
}

// Allow returns an Option that adds DNS-based allowlist entries, such as "domain:example.org".
func Allow(rules ...string) Option {
	return func(o *wiring.Options) {
		for _, rule := range rules {
			allow, err := config.ParseDNSAllow(rule)
			if err != nil {
				panic(err)
			}
			o.Config.DNSAllows = append(o.Config.DNSAllows, allow)
		}
	}
}

// Attacker returns the IP address of attacker number i in the lines from AttackLines. Each address is in a different
// /24.
func Attacker(i int) netip.Addr {
	// Write i in mixed radix, with the lowest digit in the first octet, which ranges from 20 to 79.
	rest := i / 60
	return netip.AddrFrom4([4]byte{byte(20 + i%60), byte(rest % 251), byte(rest / 251 % 251), byte(rest / 251 / 251)})
}

// AttackLines returns one log line with a spamtrap hit for each of the n attackers that start at Attacker(from). One
// hit is enough to block an attacker.
func AttackLines(from, n int) (lines [][]byte) {
	now := time.Now().UTC().Format("2006-01-02T15:04:05.000000+00:00")
	for i := range n {
		message := rejectedRecipient(Attacker(from+i).String(), "trap")
		lines = append(lines, fmt.Appendf(nil, "%s mx1 postfix/smtpd[9]: %s", now, message))
	}
	return lines
}

// UnknownRecipient returns the message that smtpd logs when client names a recipient that does not exist.
func UnknownRecipient(client string) string { return rejectedRecipient(client, "x") }

func rejectedRecipient(client, user string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s@example.org>: "+
		"Recipient address rejected: User unknown in virtual mailbox table; "+
		"from=<s@example.com> to=<%[2]s@example.org> proto=ESMTP helo=<h>", client, user)
}

// ProcessSMTPD processes the given Postfix smtpd messages as one batch of log lines with the current time.
func (a *Agent) ProcessSMTPD(messages ...string) {
	b := &stream.Batch{Input: "file:test", ReadTime: time.Now()}
	for _, m := range messages {
		b.Lines = append(b.Lines, []byte(b.ReadTime.Format(time.Stamp)+" mx postfix/smtpd[7]: "+m))
	}
	a.Pipeline.Process(b)
}

// ProcessDictionaryAttack processes n log lines in which client names an unknown recipient.
func (a *Agent) ProcessDictionaryAttack(client string, n int) {
	for range n {
		a.ProcessSMTPD(UnknownRecipient(client))
	}
}

//go:build linux

package e2e

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/smtp"
	"net/textproto"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has stand-ins for the filters and mail stores of the platforms. They move messages as the real programs do,
// and give the replies and log lines that the sources of those programs specify.

// spamWord in the body makes a message spam.
const spamWord = "buy-this"

var loopback = netip.MustParseAddr("127.0.0.1")

// An envelope holds a message for one recipient.
type envelope struct {
	from, to, text string
	xforward       []string // the XFORWARD commands that came with it
}

func (m *envelope) isSpam() bool { return strings.Contains(m.text, spamWord) }

// serveMessages serves SMTP and LMTP on the mail host. It rejects the recipients that start with x, and replies to a
// message with the result of handle.
func (r *rig) serveMessages(addr string, handle func(*envelope) string) {
	r.serveTCP(addr, func(conn net.Conn) {
		session := textproto.NewConn(conn)
		defer session.Close()

		var m envelope
		for reply := "220 store"; session.PrintfLine("%s", reply) == nil; {
			line, err := session.ReadLine()
			if err != nil {
				return
			}
			_, address, _ := strings.Cut(line, "<")
			address, _, _ = strings.Cut(address, ">")

			reply = "250 2.0.0 Ok"
			switch verb, _, _ := strings.Cut(line, " "); verb {
			case "EHLO", "LHLO":
				reply = "250-store\r\n250 XFORWARD NAME ADDR IDENT"
			case "XFORWARD":
				m.xforward = append(m.xforward, line)
			case "MAIL":
				m.from = address
			case "RCPT":
				m.to = address
				if strings.HasPrefix(address, "x") {
					reply = "550 5.1.1 <" + address + "> User doesn't exist: " + address
				}
			case "DATA":
				_ = session.PrintfLine("354 go on")
				text, _ := session.ReadDotBytes()
				m.text = string(text)
				reply = handle(&m)
				m = envelope{}
			}
		}
	})
}

// command sends an SMTP command that package smtp lacks.
func command(client *smtp.Client, wantCode int, format string, args ...any) error {
	if err := client.Text.PrintfLine(format, args...); err != nil {
		return err
	}
	_, _, err := client.Text.ReadResponse(wantCode)
	return err
}

// transmit sends a message in an open session, and returns the text of the server's reply.
func transmit(client *smtp.Client, m *envelope) (string, error) {
	if err := client.Mail(m.from); err != nil {
		return "", err
	}
	if err := client.Rcpt(m.to); err != nil {
		return "", err
	}
	if err := command(client, 354, "DATA"); err != nil {
		return "", err
	}

	body := client.Text.DotWriter()
	_, _ = io.WriteString(body, m.text) // reading the reply fails too
	body.Close()
	_, reply, err := client.Text.ReadResponse(250)
	return reply, err
}

// reinject passes a message back to Postfix, and returns its new queue ID.
func (r *rig) reinject(m *envelope) (queueID string) {
	conn, err := r.host.Dial(r.t.Context(), loopback, netip.AddrPortFrom(loopback, 10025))
	if err != nil {
		r.t.Error(err)
		return ""
	}
	defer conn.Close()
	client, err := smtp.NewClient(conn, "localhost")
	if err != nil {
		r.t.Error(err)
		return ""
	}
	defer client.Quit()

	for _, line := range m.xforward {
		_ = command(client, 250, "%s", line) // the message fails too
	}
	reply, err := transmit(client, m)
	if err != nil {
		r.t.Error(err)
	}
	_, queueID, _ = strings.Cut(reply, "queued as ")
	return queueID
}

// runInPostfix runs a command in Postfix's private root.
func (r *rig) runInPostfix(args ...string) string {
	out, err := r.mta.(*lab.Postfix).Run(args...)
	if err != nil && r.t.Context().Err() == nil {
		r.t.Error(err)
	}
	return string(out)
}

// logAs adds a line with the given tag to Postfix's log.
func (r *rig) logAs(tag, format string, args ...any) {
	r.runInPostfix("postlog", "-i", "-t", tag, fmt.Sprintf(format, args...))
}

func (r *rig) serveAmavis() {
	r.serveMessages("127.0.0.1:10024", func(m *envelope) string {
		if m.isSpam() {
			return "250 2.7.0 Ok, discarded, id=00019-01 - spam"
		}
		return "250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as " + r.reinject(m)
	})
}

func (r *rig) serveProxmoxFilter() {
	var count atomic.Int64
	r.serveMessages("127.0.0.1:10024", func(m *envelope) string {
		id := fmt.Sprintf("A10015F3C2B1%06X", count.Add(1))
		if m.isSpam() {
			r.logAs("pmg-smtp-filter", "%s: moved mail for <%s> to spam quarantine - A2%[1]s (rule: Spam)", id, m.to)
		} else {
			r.logAs("pmg-smtp-filter", "%s: accept mail to <%s> (%s) (rule: default-accept)", id, m.to, r.reinject(m))
		}
		return "250 2.5.0 OK (" + id + ")"
	})
}

func (r *rig) serveRspamd() {
	r.serveTCP("127.0.0.1:10030", func(c net.Conn) {
		serveMilter(c, map[string]string{spamWord: "554 5.7.1 Spam message rejected"})
	})
}

// repeat calls step a few times a second until the test ends.
func (r *rig) repeat(step func()) {
	var running sync.WaitGroup
	r.t.Cleanup(running.Wait)
	running.Go(func() {
		for r.t.Context().Err() == nil {
			step()
			time.Sleep(300 * time.Millisecond)
		}
	})
}

// runMailScanner deletes the spam in the hold queue, and moves each other message to the incoming queue under a new ID.
func (r *rig) runMailScanner() {
	const script = `cd /var/spool/postfix
		for old in $(ls hold); do
			postlog -i -t MailScanner "New Batch: Scanning 1 messages, 512 bytes"
			if grep -q ` + spamWord + ` hold/$old; then
				rm hold/$old
				postlog -i -t MailScanner "Spam Checks: Found 1 spam messages"
				continue
			fi
			new=$(echo $old | tr 0-9A-F 1-9A-F0)
			postlog -i -t MailScanner "Requeue: $old.A9BEF to $new"
			mv hold/$old incoming/$new
			postkick public qmgr I || true # qmgr may close the connection first
		done`
	r.repeat(func() { r.runInPostfix("sh", "-ec", script) })
}

// serveMailScannerMilter makes Postfix discard every message, and submits a copy of each that is not spam with QMQP.
// Unlike MailScanner, it takes the envelopes from the log, and the spam from the address of its client.
func (r *rig) serveMailScannerMilter() {
	r.serveTCP("127.0.0.1:10030", func(c net.Conn) { serveMilter(c, map[string]string{"hello": "", spamWord: ""}) })

	discardLine := regexp.MustCompile(`(\w+): milter-discard: .*\[(.*)\]: .* from=<(.*)> to=<(.*)> proto`)
	spammer := lab.Sources(lab.Attack4, 3)[2].String()
	scanned := 0
	r.repeat(func() {
		for _, match := range discardLine.FindAllStringSubmatch(readFile(r.t, r.mta.LogPath()), -1)[scanned:] {
			scanned++
			id, client, from, to := match[1], match[2], match[3], match[4]
			if client == spammer {
				r.logAs("MailScanner", "Spam Actions: message %s actions are store", id)
				continue
			}
			r.logAs("MailScanner", "Requeue: %s to %[1]s", id)
			r.submitWithQMQP(&envelope{from: from, to: to, text: "Subject: x\n\nhello\n"})
		}
	})
}

func (r *rig) submitWithQMQP(m *envelope) {
	conn, err := r.host.Dial(r.t.Context(), loopback, netip.AddrPortFrom(loopback, 628))
	if err != nil {
		r.t.Error(err)
		return
	}
	defer conn.Close()

	netstring := func(s string) string { return fmt.Sprintf("%d:%s,", len(s), s) }
	fmt.Fprint(conn, netstring(netstring(m.text)+netstring(m.from)+netstring(m.to)))
	if reply, _ := io.ReadAll(conn); !strings.Contains(string(reply), "queued as") {
		r.t.Errorf("qmqpd replied %q, want the message queued", reply)
	}
}

//go:build linux

package main

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"
)

// This file has the demo's log-only mode, for a user who cannot create network namespaces or load BPF programs. No mail
// server runs. The demo writes the lines that Postfix would log, and the agents report what they would block.

// newLogOnlyHosts creates mail hosts that have a log file but no MTA. Their agents run in dry-run mode and form a
// cluster on loopback.
func newLogOnlyHosts(dir string) (hosts []*mailHost, err error) {
	dnsConn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	serveDNS(dnsConn)

	for i, name := range hostNames {
		h, err := newMailHost(dir, name)
		if err != nil {
			return nil, err
		}

		h.logPath = h.filePath("mail.log")
		h.simulatesRejections = true
		// Derive the loopback addresses from the PID, so that concurrent demos do not collide.
		h.clusterAddr = fmt.Sprintf("127.%d.%d.%d:17946", os.Getpid()>>8&255, os.Getpid()&255, i+1)
		h.config = fmt.Sprintf("dry_run: true\nlogs: [{file: %s}]\ndns: {resolvers: [%q]}\n",
			h.logPath, dnsConn.LocalAddr())

		if err := os.WriteFile(h.logPath, nil, 0o600); err != nil {
			return nil, err
		}
		hosts = append(hosts, h)
	}
	return hosts, nil
}

// These are Postfix's SMTP replies for a rejected recipient, as in its log. writeSession fills in RECIPIENT and SOURCE.
const (
	replyUnknownUser = "550 5.1.1 <RECIPIENT>: Recipient address rejected: User unknown in virtual mailbox table"
	replyDNSBLListed = "554 5.7.1 Service unavailable; Client host [SOURCE] blocked using " + dnsblZone
)

// writeSession appends to the log an SMTP session in which the MTA rejects n recipients with the given reply.
func (h *mailHost) writeSession(from netip.Addr, n int, reply string) error {
	session := h.sessionsWritten.Add(1)
	lines := []string{"connect from unknown[SOURCE]"}
	for i := range n {
		line := "NOQUEUE: reject: RCPT from unknown[SOURCE]: " + reply +
			"; from=<info@example.com> to=<RECIPIENT> proto=ESMTP helo=<mail.example.com>"
		lines = append(lines, strings.ReplaceAll(line, "RECIPIENT", fmt.Sprintf("guess%d.%d@example.org", i, session)))
	}
	lines = append(lines,
		fmt.Sprintf("disconnect from unknown[SOURCE] ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d", n, n+3))
	return h.writeLines("smtpd", session, from, lines...)
}

// writeDelivery appends to the log an SMTP session in which the MTA accepts a message, and its delivery.
func (h *mailHost) writeDelivery(from netip.Addr) error {
	session := h.sessionsWritten.Add(1)
	queueID := fmt.Sprintf("4A%08X", session)
	return errors.Join(
		h.writeLines("smtpd", session, from, "connect from unknown[SOURCE]", queueID+": client=unknown[SOURCE]"),
		h.writeLines("qmgr", session, from, queueID+": from=<sender@example.net>, size=412, nrcpt=1 (queue active)"),
		h.writeLines("smtpd", session, from,
			"disconnect from unknown[SOURCE] ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5"),
		h.writeLines("virtual", session, from, queueID+": to=<user1@example.org>, relay=virtual, delay=0.1, "+
			"delays=0.1/0/0/0, dsn=2.0.0, status=sent (delivered to maildir)"),
		h.writeLines("qmgr", session, from, queueID+": removed"),
	)
}

// writeLines appends lines of a Postfix daemon to the log. It adds their syslog headers and fills in SOURCE.
func (h *mailHost) writeLines(daemon string, session int64, from netip.Addr, lines ...string) error {
	header := fmt.Sprintf("%s %s postfix/%s[%d]: ", time.Now().Format(time.Stamp), h.name, daemon, 1000+session)
	text := header + strings.Join(lines, "\n"+header) + "\n"

	f, err := os.OpenFile(h.logPath, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(strings.ReplaceAll(text, "SOURCE", from.String()))
	return errors.Join(err, f.Close())
}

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
	h.sessionsWritten++
	header := fmt.Sprintf("%s %s postfix/smtpd[%d]: ", time.Now().Format(time.Stamp), h.name, 1000+h.sessionsWritten)
	text := header + "connect from unknown[SOURCE]\n"
	for i := range n {
		line := header + "NOQUEUE: reject: RCPT from unknown[SOURCE]: " + reply +
			"; from=<info@example.com> to=<RECIPIENT> proto=ESMTP helo=<mail.example.com>\n"
		text += strings.ReplaceAll(line, "RECIPIENT", fmt.Sprintf("guess%d@example.org", i))
	}
	text += header + fmt.Sprintf("disconnect from unknown[SOURCE] ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d\n",
		n, n+3)

	f, err := os.OpenFile(h.logPath, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(strings.ReplaceAll(text, "SOURCE", from.String()))
	return errors.Join(err, f.Close())
}

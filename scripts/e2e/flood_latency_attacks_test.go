//go:build linux

package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// attack describes the behavior of the clients in a flood.
type attack struct {
	name           string
	description    string
	session        func(ctx context.Context, c floodClient) // runs one SMTP session; nil for a pure SYN flood
	spoofedSYNRate int                                      // spoofed SYNs per second
	listed         bool                                     // whether the lab's DNSBL lists the clients
}

// attackerTimeouts lets attackers outlast postscreen's greet wait of up to six seconds.
var attackerTimeouts = lab.Talk{Connect: 2 * time.Second, Reply: 8 * time.Second}

// floodClient is an attacking client for the duration of one session.
type floodClient struct {
	host     *lab.Host
	from     netip.Addr
	to       netip.AddrPort
	onServed func() // called once an SMTP server process, not postscreen, has served the session
}

var attacks = []attack{
	{name: "dictionary", description: "dictionary attack", session: runDictionarySession},
	{name: "password", description: "brute force", session: func(ctx context.Context, c floodClient) {
		c.recordResult(lab.RunSASLBruteForce(ctx, c.host, c.from, c.to, lab.SASLOptions{Talk: attackerTimeouts, Attempts: 3}))
	}},
	{name: "silent", description: "idle connections", session: func(ctx context.Context, c floodClient) {
		c.withConn(ctx, func(conn net.Conn, in *bufio.Reader) {
			if readSMTPReply(in, "220") {
				c.onServed()
				_, _ = io.Copy(io.Discard, in)
			}
		})
	}},
	{name: "tls", description: "abandoned TLS sessions", session: func(ctx context.Context, c floodClient) { c.withConn(ctx, c.doTLSHandshake) }},
	// postscreen is designed for the following attacks.
	{name: "pregreet", description: "pregreeting spambots", session: func(ctx context.Context, c floodClient) {
		c.recordResult(lab.Pregreet(ctx, c.host, c.from, c.to, lab.PregreetOptions{Talk: attackerTimeouts}))
	}},
	{name: "dnsbl", description: "DNSBL-listed spambots", session: runDictionarySession, listed: true},
}

func runDictionarySession(ctx context.Context, c floodClient) {
	c.recordResult(lab.RunDictionaryAttack(ctx, c.host, c.from, c.to, lab.DictionaryOptions{Talk: attackerTimeouts, Recipients: 5}))
}

// These attacks use spoofed addresses, so their SYN floods need no list of sources.
var (
	spoofedSYNAttack              = attack{name: "forged", description: "5,000 spoofed SYNs per second", spoofedSYNRate: 5000}
	spoofedSYNAndDictionaryAttack = attack{name: "forged+dictionary", description: "1,000 spoofed SYNs per second and dictionary attack", spoofedSYNRate: 1000,
		session: runDictionarySession}
)

func (c floodClient) recordResult(r lab.Result) {
	if r.Accepted+r.Rejected > 0 {
		c.onServed()
	}
}

// withConn connects to the server and calls do. It closes the connection when do returns or ctx is canceled.
func (c floodClient) withConn(ctx context.Context, do func(conn net.Conn, in *bufio.Reader)) {
	dial, cancel := context.WithTimeout(ctx, shortTimeouts.Reply)
	defer cancel()
	conn, err := c.host.Dial(dial, c.from, c.to)
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	do(conn, bufio.NewReader(conn))
}

// readSMTPReply reads one SMTP reply, which may have several lines, and reports whether it has the given code.
func readSMTPReply(in *bufio.Reader, code string) bool {
	for {
		line, err := in.ReadString('\n')
		if err != nil || !strings.HasPrefix(line, code) {
			return false
		}
		if !strings.HasPrefix(line, code+"-") {
			return true
		}
	}
}

// doTLSHandshake sends STARTTLS and makes the server sign a handshake. It aborts without verifying the signature, to
// keep the client's CPU cost low.
func (c floodClient) doTLSHandshake(conn net.Conn, in *bufio.Reader) {
	_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
	if !readSMTPReply(in, "220") {
		return
	}
	for _, respond := range [][2]string{{"EHLO client.example.net", "250"}, {"STARTTLS", "220"}} {
		if _, err := fmt.Fprintf(conn, "%s\r\n", respond[0]); err != nil || !readSMTPReply(in, respond[1]) {
			return
		}
	}
	signed := errors.New("certificate received")
	err := tls.Client(conn, &tls.Config{
		InsecureSkipVerify:    true,
		VerifyPeerCertificate: func([][]byte, [][]*x509.Certificate) error { return signed },
	}).Handshake()
	if errors.Is(err, signed) {
		c.onServed()
	}
}

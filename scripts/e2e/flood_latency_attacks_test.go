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

// attack is what the clients of a flood do.
type attack struct {
	name    string
	words   string
	session func(ctx context.Context, c caller) // nil: no client gets so far
	forged  int                                 // SYNs a second from addresses that do not answer
}

// caller is one client in one session.
type caller struct {
	host   *lab.Host
	from   netip.Addr
	to     netip.AddrPort
	served func() // to be called when the server has done its part
}

var attacks = []attack{
	{name: "dictionary", words: "five unknown recipients", session: func(ctx context.Context, c caller) {
		c.count(lab.Dictionary(ctx, c.host, c.from, c.to, lab.DictionaryOptions{Talk: brief, Recipients: 5}))
	}},
	{name: "password", words: "three wrong passwords", session: func(ctx context.Context, c caller) {
		c.count(lab.SASLBrute(ctx, c.host, c.from, c.to, lab.SASLOptions{Attempts: 3}))
	}},
	{name: "silent", words: "connects and says nothing", session: func(ctx context.Context, c caller) {
		c.talk(ctx, func(conn net.Conn, in *bufio.Reader) {
			if reply(in, "220") {
				c.served()
				_, _ = io.Copy(io.Discard, in)
			}
		})
	}},
	{name: "tls", words: "TLS handshake, then hangs up", session: func(ctx context.Context, c caller) { c.talk(ctx, c.shakeHands) }},
}

// These need no list of sources.
var (
	forgedSYNs   = attack{name: "forged", words: "5,000 forged SYNs a second", forged: 5000}
	forgedBeside = attack{name: "forged+dictionary", words: "1,000 forged SYNs a second beside five unknown recipients", forged: 1000,
		session: attacks[0].session}
)

func (c caller) count(r lab.Result) {
	if r.Accepted+r.Rejected > 0 {
		c.served()
	}
}

// talk connects and hangs up when do returns or ctx ends.
func (c caller) talk(ctx context.Context, do func(conn net.Conn, in *bufio.Reader)) {
	dial, cancel := context.WithTimeout(ctx, brief.Reply)
	defer cancel()
	conn, err := c.host.Dial(dial, c.from, c.to)
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	do(conn, bufio.NewReader(conn))
}

// reply reads one, of any number of lines.
func reply(in *bufio.Reader, code string) bool {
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

// shakeHands makes the server sign a handshake and does not check the signature: that would cost the client more.
func (c caller) shakeHands(conn net.Conn, in *bufio.Reader) {
	_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
	if !reply(in, "220") {
		return
	}
	for _, say := range [][2]string{{"EHLO client.example.net", "250"}, {"STARTTLS", "220"}} {
		if _, err := fmt.Fprintf(conn, "%s\r\n", say[0]); err != nil || !reply(in, say[1]) {
			return
		}
	}
	signed := errors.New("the certificate is here")
	err := tls.Client(conn, &tls.Config{
		InsecureSkipVerify:    true,
		VerifyPeerCertificate: func([][]byte, [][]*x509.Certificate) error { return signed },
	}).Handshake()
	if errors.Is(err, signed) {
		c.served()
	}
}

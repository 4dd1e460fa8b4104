//go:build linux

package lab

import (
	"context"
	"fmt"
	"net/netip"
)

// SendCommands opens an SMTP session, sends the given lines verbatim, one at a time, and returns the replies. It stops
// when the server closes the session. It does not add a QUIT command. If t.TLS is set, it negotiates STARTTLS before
// the first line. A line may contain CR LF to pipeline several commands.
func SendCommands(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	t Talk, lines []string) (replies []string) {
	c := newClient(h, from, to, t)
	s := c.connect(ctx)
	if s == nil {
		return nil
	}
	defer s.close()

	if !c.readGreeting(ctx, s) {
		return []string{c.Last}
	}

	for _, line := range lines {
		code, text, err := s.command(line)
		if err != nil {
			return append(replies, err.Error())
		}
		replies = append(replies, fmt.Sprint(code, " ", text))
		if code == codeClosing {
			break
		}
	}
	return replies
}

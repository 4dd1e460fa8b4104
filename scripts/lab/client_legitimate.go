//go:build linux

package lab

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// This file has a well-behaved SMTP client. Tests use it to check that legitimate mail still arrives, and how quickly,
// while the server is under attack.

// LegitimateOptions configures SendLegitimateMail. Messages is the number of messages (default 1), and Interval is the
// delay between them. The To field lists the recipients without angle brackets (default user1@example.org), and Unknown
// is the number of nonexistent recipients to add. If User and Password are set, the client logs in first, as port 587
// requires. Body is sent verbatim except for dot-stuffing.
type LegitimateOptions struct {
	Talk
	Messages int
	Interval time.Duration
	To       []string
	Unknown  int
	User     string
	Password string
	Body     string
}

// LegitimateResult is the result of SendLegitimateMail. Its Accepted and Rejected fields count messages.
type LegitimateResult struct {
	Result
	Latencies []time.Duration // for each accepted message, the time from connect to the final reply
}

// Quantile returns the q-quantile of the latencies, for q between 0 and 1. It returns 0 if there are no latencies.
func (r LegitimateResult) Quantile(q float64) time.Duration {
	if len(r.Latencies) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(r.Latencies))
	i := int(math.Ceil(q*float64(len(sorted)))) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}

// SendLegitimateMail delivers mail like a well-behaved sender, with one session per message. A message counts as
// Accepted if the server accepted it, and as Rejected if the server rejected the sender, the login, all recipients or
// the content. If the connection fails instead, another field of the result, such as ConnectTimeouts, counts the
// failure.
func SendLegitimateMail(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	o LegitimateOptions) LegitimateResult {
	if len(o.To) == 0 {
		o.To = []string{userAddress(1)}
	}

	c := newClient(h, from, to, o.Talk)
	var result LegitimateResult
	for i := range max(o.Messages, 1) {
		if i > 0 {
			sleepContext(ctx, o.Interval)
		}
		if !c.shouldContinue(ctx) {
			break
		}
		took, accepted := c.deliver(ctx, o, i)
		if accepted {
			result.Latencies = append(result.Latencies, took)
		}
	}
	result.Result = c.result()
	return result
}

// deliver sends one message in a session of its own, and counts the outcome in the client's Result.
func (c *client) deliver(ctx context.Context, o LegitimateOptions, index int) (took time.Duration, accepted bool) {
	start := time.Now()
	s := c.openSMTPSession(ctx)
	if s == nil {
		return 0, false
	}

	lastCode, accepted := c.sendMessage(ctx, s, o, index)
	took = time.Since(start)
	if lastCode != sessionFailed { // a failed session has already been closed and counted
		c.countReply(lastCode)
		s.quit()
	}
	return took, accepted
}

// sendMessage sends the commands for one message until the server rejects a step. It returns the last reply code, and
// whether the message was accepted.
func (c *client) sendMessage(ctx context.Context, s *session, o LegitimateOptions, index int) (int, bool) {
	if o.User != "" {
		if code := c.login(ctx, s, "PLAIN", o.User, o.Password); code != codeAuthOK {
			return code, false
		}
	}
	if code := c.sendCommand(ctx, s, "MAIL FROM:"+c.opts.From); !isSuccess(code) {
		return code, false
	}

	rcpt := slices.Clone(o.To)
	for i := range o.Unknown {
		rcpt = append(rcpt, fmt.Sprintf("left%d.%d@example.org", index, i))
	}
	var acceptedRecipients, lastCode int
	for _, to := range rcpt {
		lastCode = c.sendCommand(ctx, s, "RCPT TO:<"+to+">")
		if lastCode == sessionFailed {
			return sessionFailed, false
		}
		if isSuccess(lastCode) {
			acceptedRecipients++
		}
	}
	if acceptedRecipients == 0 {
		return lastCode, false
	}

	if code := c.sendCommand(ctx, s, "DATA"); code != codeStartData {
		return code, false
	}
	code := c.sendCommand(ctx, s, buildMessage(c.opts, o, index)+".")
	return code, isSuccess(code)
}

// buildMessage returns the dot-stuffed text of message n, ending in CR LF.
func buildMessage(t Talk, o LegitimateOptions, n int) string {
	body := o.Body
	if body == "" {
		body = fmt.Sprintf("From: %s\r\nTo: <%s>\r\nSubject: message %d\r\n"+
			"Message-ID: <%d.%d@example.net>\r\n\r\nHello.\r\n",
			t.From, o.To[0], n+1, n+1, time.Now().UnixNano())
	}

	if !strings.HasSuffix(body, "\r\n") {
		body += "\r\n"
	}
	if strings.HasPrefix(body, ".") {
		body = "." + body
	}
	return strings.ReplaceAll(body, "\r\n.", "\r\n..")
}

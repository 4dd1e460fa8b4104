package dnsbltest

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// A client is a host that makes delivery attempts. An attempt consists of one session, or of several at the same time.
type client struct {
	addr    netip.Addr
	codes   []string // the DNSBL's answer to the agent
	isKnown bool     // it has delivered mail before its listing

	attempts       int
	pause          time.Duration // after each attempt
	extraSessions  int           // in each attempt, beside the first
	recipients     int           // in each session
	recipientPause time.Duration
	sendsBounces   bool
}

// A session is a connection of a client. Its port also distinguishes process IDs and queue IDs.
type session struct {
	*client
	port uint16
}

func (h *host) newSession(c *client) session {
	h.lastPort++
	return session{c, h.lastPort}
}

// introduce lets a known client deliver its earlier mail, and then lists the client.
func (h *host) introduce(c *client) {
	if c.isKnown {
		h.deliver(c.addr)
	}
	h.dnsbl.set(c.addr, c.codes...)
}

// deliver sends a message that the server accepts, and reports whether it has passed the filter.
func (h *host) deliver(a netip.Addr) bool {
	s := h.newSession(&client{addr: a})
	if !h.open(s) {
		return false
	}

	h.log("accept", s, 1)
	h.close(s)
	return true
}

// attempt makes an attempt that the server rejects or defers, and reports whether it has passed the filter.
func (h *host) attempt(c *client) bool {
	var sessions []session
	for range 1 + c.extraSessions {
		if s := h.newSession(c); h.open(s) {
			h.log("connect", s, 0)
			sessions = append(sessions, s)
		}
	}

	reply := "reject"
	if h.defers {
		reply = "defer"
	}
	replies := c.recipients
	if h.server.rejectsOnce {
		replies = 1
	}
	for i := range replies {
		for _, s := range sessions {
			h.log(reply, s, i+1)
		}
		h.wait(c.recipientPause)
	}

	for _, s := range sessions {
		h.log("disconnect", s, 0)
		h.close(s)
	}
	return len(sessions) > 0
}

// attemptUntilBlocked returns the number of the attempt after which the client is blocked, or 0 if it never is.
func (h *host) attemptUntilBlocked(c *client) int {
	for i := range c.attempts {
		h.attempt(c)
		h.wait(c.pause)
		if h.blocks(c.addr) {
			return i + 1
		}
	}
	return 0
}

// log passes the lines of a section to the agent, and waits until they are processed. recipient is a user's number.
func (h *host) log(section string, s session, recipient int) {
	values := map[string]any{
		"client":    s.addr,
		"session":   s.port,
		"sender":    "sender@example.net",
		"recipient": fmt.Sprintf("user%d@example.org", recipient),
		"text":      h.server.filterText,
		"code":      xbl,
		"count":     s.recipients,
		"count+3":   s.recipients + 3,
		"count+4":   s.recipients + 4,
	}
	if s.sendsBounces {
		values["sender"] = ""
	}
	if len(s.codes) > 0 {
		values["code"] = s.codes[0]
	}
	text := os.Expand(h.sections[section], func(name string) string { return fmt.Sprint(values[name]) })

	batch := stream.Batch{Input: "file:/log", ReadTime: time.Now()}
	timestamp := batch.ReadTime.Format(h.server.timeLayout)
	for line := range strings.Lines(text) {
		batch.Lines = append(batch.Lines, []byte(timestamp+" "+strings.TrimSpace(line)))
	}
	h.lines <- batch
	synctest.Wait()
}

package responder

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file tells a blocked sender about his block, and lets him in if he wishes it and mail of him was accepted lately.

const (
	Day          = 24 * time.Hour
	PageAfter    = 7 * Day  // how long after its end a link still says how things are
	LetInOnce    = 30 * Day // a network
	LetInPerDay  = 10       // of all networks
	maxHeardWish = 1000     // other members could send more
)

// There returns an error if the config has no page.
func (p *Page) There() error {
	if p == nil {
		return &control.Error{Status: http.StatusNotImplemented, Text: "there is no page for blocked senders", Hint: "blocked_page in the config has its URL"}
	}
	return nil
}

// LinkIn returns the last part of the first link of ours in a text, or "". Mail programs break long lines, quote them, and write = as =3D
// (RFC 2045, section 6.7).
func (p *Page) LinkIn(text string) string {
	plain := unfold.Replace(text)
	plain = strings.Map(func(r rune) rune {
		if r <= ' ' || r == '>' {
			return -1
		}
		return r
	}, plain)
	keys := p.keys()
	for range maxLinks {
		_, rest, ok := strings.Cut(plain, p.o.Config.BlockedPage)
		if !ok {
			return ""
		}
		for _, n := range TokenLengths { // the next word may stand directly behind it now
			if len(rest) < n {
				continue
			}
			if _, ok := ParseToken(keys, rest[:n]); ok {
				return rest[:n]
			}
		}
		plain = rest
	}
	return ""
}

var unfold = strings.NewReplacer("=\r\n", "", "=\n", "", "=3D", "=", "=3d", "=")

const maxLinks = 5 // of a text

// TokenOf reads the last part of a link.
func (p *Page) TokenOf(word string, now time.Time) (t Token, err error) {
	if err := p.There(); err != nil {
		return t, err
	}
	t, ok := ParseToken(p.keys(), word)
	if !ok || !t.Until.IsZero() && now.Sub(t.Until) > PageAfter {
		return t, &control.Error{Status: http.StatusNotFound, Text: "this link was not made here, or is too old", Hint: "the newest answer to the sender has a new one"}
	}
	return t, nil
}

// About says what a blocked sender may know about his block.
func (p *Page) About(source netip.Prefix, now time.Time) control.OwnBlock {
	o := control.OwnBlock{Source: source, Now: now.UTC()}
	d := p.o.Table.Decide(source, now)
	if !d.Drop || d.By == nil {
		return o
	}
	o.Contact = p.o.Config.TellBlocked.Contact
	o.Passes = p.o.Off() || p.o.Config.DryRun
	if d.By.Prefix.Bits() < source.Bits() {
		o.Network = d.By.Prefix
	}
	o.Blocked, o.Cause, o.Since, o.Until = true, d.By.Cause, d.By.Since.UTC(), d.Until.UTC()
	known := p.o.Known.Of(source.Addr(), p.o.Table.Steady(now))
	switch {
	case p.o.Table.OverlapsManual(source, now):
		o.Stays = control.StaysByHand
	case d.By.Scope != block.ScopeMX: // d.Scope lacks the ports that an allow by name keeps open
		o.Stays = control.StaysLogins
	case known.Days == 0 && !known.Members:
		o.Stays = control.StaysUnknown
	default:
		p.mu.Lock()
		defer p.mu.Unlock()
		o.Stays = p.tooOftenLocked(letInNetwork(source), now)
	}
	return o
}

// letInNetwork returns the network that may let itself in once a month.
func letInNetwork(source netip.Prefix) netip.Prefix {
	bits := 48
	if source.Addr().Is4() {
		bits = 24
	}
	n, _ := source.Addr().Prefix(bits) // these are never too many bits
	return n
}

// tooOftenLocked says why nobody of a network may let himself in now, or "".
func (p *Page) tooOftenLocked(network netip.Prefix, now time.Time) control.Stays {
	today := 0
	for _, l := range p.kept.LetIn {
		switch ago := now.Sub(l.Time); {
		case l.Network == network && ago < LetInOnce:
			return control.StaysMonth
		case ago < Day:
			today++
		}
	}
	if today >= LetInPerDay {
		return control.StaysToday
	}
	return ""
}

// noteLocked notes that somebody of a network has let himself in. Other members may say it again.
func (p *Page) noteLocked(network netip.Prefix, at time.Time) {
	if slices.ContainsFunc(p.kept.LetIn, func(l letIn) bool { return l.Network == network && !l.Time.Before(at) }) {
		return
	}
	p.kept.LetIn = slices.DeleteFunc(p.kept.LetIn, func(l letIn) bool { return l.Network == network || at.Sub(l.Time) >= LetInOnce })
	if len(p.kept.LetIn) < maxHeardWish {
		p.kept.LetIn, p.dirty = append(p.kept.LetIn, letIn{network, at.UTC()}), true
	}
}

// RecordRemote notes that somebody has let himself in on another member.
func (p *Page) RecordRemote(e *block.Entry) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noteLocked(letInNetwork(e.Prefix), e.Stamp.Time())
}

// Take notes that a source lets itself in, if it may. Of two requests at one time, one is too many.
func (p *Page) Take(source netip.Prefix, now time.Time) control.Stays {
	p.mu.Lock()
	defer p.mu.Unlock()
	stays := p.tooOftenLocked(letInNetwork(source), now)
	if stays == "" {
		p.noteLocked(letInNetwork(source), now)
	}
	return stays
}

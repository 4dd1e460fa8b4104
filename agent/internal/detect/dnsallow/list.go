package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// This file is how the list changes while the agent runs.

// Use replaces the list. What is known of a rule that stays, stays.
func (s *Set) Use(list []Sender) {
	s.mu.Lock()
	s.useLocked(list, nil)
	maps.DeleteFunc(s.proved, func(_ netip.Addr, p proof) bool {
		return !slices.Contains(s.domains, strings.TrimPrefix(p.rule, "domain:"))
	})
	s.dirty = true
	s.mu.Unlock()
	select {
	case s.wake <- struct{}{}:
	default:
	}
	if s.o.Changed != nil {
		s.o.Changed()
	}
}

// useLocked takes over a list. Of a rule that is new it knows what was saved, or shipped.
func (s *Set) useLocked(list []Sender, known map[string]saved) {
	was := s.asked
	s.list, s.domains, s.asked = nil, nil, nil
	for _, snd := range list {
		if slices.ContainsFunc(s.list, func(o Sender) bool { return o.Rule == snd.Rule }) {
			continue
		}
		s.list = append(s.list, snd)
		if d, ok := snd.domain(); ok {
			s.domains = append(s.domains, d)
			continue
		}
		if i := slices.IndexFunc(was, func(e *expanded) bool { return e.Rule == snd.Rule }); i >= 0 {
			was[i].Preset = snd.Preset
			s.asked = append(s.asked, was[i])
			continue
		}
		s.asked = append(s.asked, s.begin(snd, known))
	}
}

// begin makes a rule with what is known before the DNS is asked.
func (s *Set) begin(snd Sender, known map[string]saved) *expanded {
	_, name, _ := strings.Cut(snd.Rule, ":")
	e := &expanded{Sender: snd, name: name}
	was, ok := known[snd.Rule]
	if !ok || was.At.After(s.o.Now()) {
		e.ranges = shippedOf(e.Rule)
		return e
	}
	e.at, e.fewer, e.ranges = was.At, was.Fewer, believable(was.Ranges)
	if _, host := snd.host(); !host { // a host may have moved meanwhile, so that it is asked for at once
		e.next = was.At.Add(refreshEvery)
	}
	return e
}

// Look asks the DNS for the ranges of a rule. An spf: or host: rule that names no address is an error; a domain: rule has no ranges.
func Look(ctx context.Context, r Resolver, snd Sender) (Expansion, error) {
	if _, ok := snd.domain(); ok {
		return Expansion{}, nil
	}
	if name, ok := snd.host(); ok {
		return lookHost(ctx, r, name)
	}
	name, _ := snd.spf()
	got, err := Expand(ctx, r, name)
	if err == nil && len(got.Ranges) == 0 {
		err = errNobody
		if len(got.Notes) > 0 {
			err = fmt.Errorf("%w that can be listed: %s", errNobody, got.Notes[0])
		}
	}
	return got, err
}

var errNobody = errors.New("it names no address")

// Refresh asks for one rule now. It does nothing for a domain: rule, and for one that is not in the list.
func (s *Set) Refresh(ctx context.Context, rule string) {
	s.mu.Lock()
	i := slices.IndexFunc(s.asked, func(e *expanded) bool { return e.Rule == rule })
	var e *expanded
	if i >= 0 {
		e = s.asked[i]
	}
	s.mu.Unlock()
	if e != nil {
		s.refresh(ctx, e)
	}
}

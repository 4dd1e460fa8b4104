package control

import (
	"context"
	"net/http"
	"strings"
	"time"
)

// A NameAgent is an [Agent] that supports DNS-based allowlist entries.
type NameAgent interface {
	AllowName(ctx context.Context, actor, name string, d time.Duration, forever bool, reason string) (Sender, error)
	DisallowName(actor, name string) (Sender, error)
}

// IsName reports whether s is a DNS-based allowlist entry: spf:NAME, domain:NAME or host:NAME.
func IsName(s string) bool {
	kind, _, ok := strings.Cut(s, ":")
	return ok && (kind == "spf" || kind == "domain" || kind == "host")
}

// nameAgent returns the agent as a NameAgent, or a 501 error if it does not implement that interface.
func (s *Server) nameAgent() (NameAgent, error) {
	if a, ok := s.agent.(NameAgent); ok {
		return a, nil
	}
	return nil, &Error{
		Status: http.StatusNotImplemented,
		Text:   "this agent does not support DNS-based allowlist entries",
		Hint:   "allowlist the IP addresses instead",
	}
}

func (s *Server) allowName(ctx context.Context, actor string, r BlockRequest) (any, error) {
	a, err := s.nameAgent()
	if err != nil {
		return nil, err
	}
	d, forever, err := r.parseDuration()
	if err != nil {
		return nil, err
	}
	return senderResponse(a.AllowName(ctx, actor, r.Prefix, d, forever || r.For == "", r.Reason))
}

func (s *Server) disallowName(actor string, r BlockRequest) (any, error) {
	a, err := s.nameAgent()
	if err != nil {
		return nil, err
	}
	return senderResponse(a.DisallowName(actor, r.Prefix))
}

func senderResponse(n Sender, err error) (any, error) { return Done{Senders: []Sender{n}}, err }

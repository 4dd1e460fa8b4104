package web

import (
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file caches the blocking policy: the URL of the public page, the contact address, the DNSBLs in use and the
// durations of blocks. Every request for a public page needs it, and it rarely changes.

// policyTTL is how long the agent's policy is cached. If the agent is unreachable, the cached policy remains in use.
const policyTTL = time.Minute

// policyCache caches the blocking policy that the agent reported.
type policyCache struct {
	mu        sync.Mutex
	fetchedAt time.Time
	policy    *control.Policy // nil if no policy has been received
}

// policy returns the blocking policy. It fails if the agent has never reported one. Failures are not cached.
func (s *SenderServer) policy(ctx context.Context) (*control.Policy, error) {
	cached, mustFetch := s.policyCache.claimRefresh()
	if !mustFetch {
		return cached, nil
	}

	ctx, cancel := context.WithTimeout(ctx, senderAgentTimeout)
	defer cancel()
	var policy control.Policy
	err := s.agent.Get(ctx, "/v1/policy", nil, &policy)
	if err == nil {
		s.policyCache.set(&policy)
		return &policy, nil
	}

	if cached != nil {
		return cached, nil
	}
	return nil, err
}

// claimRefresh returns the cached policy, and whether the caller must fetch a new one. It restarts the lifetime of an
// expired policy, so that only one caller fetches while the others keep using the old one.
func (c *policyCache) claimRefresh() (cached *control.Policy, mustFetch bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	mustFetch = c.policy == nil || time.Since(c.fetchedAt) >= policyTTL
	if mustFetch {
		c.fetchedAt = time.Now()
	}
	return c.policy, mustFetch
}

func (c *policyCache) set(p *control.Policy) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.policy = p
	c.fetchedAt = time.Now()
}

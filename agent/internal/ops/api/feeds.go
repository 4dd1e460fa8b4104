package api

import (
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
)

// FeedHandler serves the API requests about feeds. It implements control.FeedAgent.
type FeedHandler struct{ store *feeds.Store }

// NewFeedHandler returns a handler for s.
func NewFeedHandler(s *feeds.Store) *FeedHandler { return &FeedHandler{s} }

// Feeds returns the status of every feed.
func (h *FeedHandler) Feeds() []control.Feed { return h.store.Feeds() }

// SetFeed adds or replaces a feed.
func (h *FeedHandler) SetFeed(who string, r control.FeedRequest, list block.Prefixes) (control.FeedDone, error) {
	return h.store.SetFeed(who, r, list)
}

// RemoveFeed removes the named feed.
func (h *FeedHandler) RemoveFeed(who, name string) error { return h.store.RemoveFeed(who, name) }

// AcceptFeed applies a feed update that was held back for an operator's approval.
func (h *FeedHandler) AcceptFeed(who, name string) (control.Done, error) {
	return h.store.AcceptFeed(who, name)
}

package api

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// OwnBlock tells a blocked sender about his block.
func (h *PublicHandler) OwnBlock(word string) (o control.OwnBlock, err error) {
	now := time.Now()
	t, err := h.o.Page.TokenOf(word, now)
	if err != nil {
		return o, err
	}
	return h.o.Page.About(t.Source, now), nil
}

// EndOwnBlock lets a blocked sender in who wishes it. Unlike an unblock by hand it holds off no new block, and half of the points stay.
func (h *PublicHandler) EndOwnBlock(word string) (o control.OwnBlock, err error) {
	now := time.Now()
	t, err := h.o.Page.TokenOf(word, now)
	if err != nil {
		return o, err
	}
	o = h.o.Page.About(t.Source, now)
	if !o.Blocked || o.Stays != "" {
		return o, nil
	}
	if o.Stays = h.o.Page.Take(t.Source, now); o.Stays != "" {
		return o, nil
	}
	const who = "the blocked sender"
	r, err := h.o.Editor.enter(who, block.Entry{Prefix: t.Source, Kind: block.Clear, Cause: o.Cause, Until: now, Reason: pipeline.ByOwnWish}, now)
	if err != nil {
		return o, err
	}
	h.o.Pipeline.HalveScore(t.Source, now)
	h.o.State.LogHand(who, "unblock", t.Source, pipeline.ByOwnWish)
	if err := h.o.State.Sync(r.Entry); err != nil {
		h.o.Log.Warn("a blocked sender was let in by his own wish", "error", err) // it is in force
	}
	return h.o.Page.About(t.Source, time.Now()), nil
}

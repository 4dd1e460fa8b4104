package api

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// OwnBlock tells a blocked sender about his block.
func (d *Server) OwnBlock(word string) (o control.OwnBlock, err error) {
	now := time.Now()
	t, err := d.Core.Page.TokenOf(word, now)
	if err != nil {
		return o, err
	}
	return d.Core.Page.About(t.Source, now), nil
}

// EndOwnBlock lets a blocked sender in who wishes it. Unlike an unblock by hand it holds off no new block, and half of the points stay.
func (d *Server) EndOwnBlock(word string) (o control.OwnBlock, err error) {
	now := time.Now()
	t, err := d.Core.Page.TokenOf(word, now)
	if err != nil {
		return o, err
	}
	o = d.Core.Page.About(t.Source, now)
	if !o.Blocked || o.Stays != "" {
		return o, nil
	}
	if o.Stays = d.Core.Page.Take(t.Source, now); o.Stays != "" {
		return o, nil
	}
	const who = "the blocked sender"
	r, err := d.enter(who, block.Entry{Prefix: t.Source, Kind: block.Clear, Cause: o.Cause, Until: now, Reason: pipeline.ByOwnWish}, now)
	if err != nil {
		return o, err
	}
	d.Core.Locked(func() { d.Core.Scorer.Halve(t.Source, now) })
	d.keeper.LogHand(who, "unblock", t.Source, pipeline.ByOwnWish)
	if err := d.keeper.Sync(r.Entry); err != nil {
		d.log.Warn("a blocked sender was let in by his own wish", "error", err) // it is in force
	}
	return d.Core.Page.About(t.Source, time.Now()), nil
}

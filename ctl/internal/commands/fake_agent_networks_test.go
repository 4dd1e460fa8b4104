package commands

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file implements the fakeAgent's answers about networks and autonomous systems.

// Groups divides 40 blocks with 900 drops by cause, AS or network. It has no data about countries.
func (fa *fakeAgent) Groups(q block.Query, by, order string, limit int) (control.Groups, error) {
	g := control.Groups{By: by, Groups: []control.Group{}, Blocks: 40, Drops: 900}
	switch by {
	case "country":
		return g, &control.Error{
			Status: http.StatusConflict,
			Text:   "no GeoIP database with country data is loaded",
			Hint:   "add one to the config",
		}
	case "cause":
		g.Groups = []control.Group{{Cause: block.Dictionary, Blocks: 40, Drops: 900, Known: 2, Share: 1}}
	case "as":
		g.Groups = []control.Group{
			{Owner: control.Owner{AS: 64496, Name: "Example \x1b Net"}, Blocks: 30, Drops: 100, Share: 0.75},
			{Blocks: 10, Drops: 800, Share: 0.25},
		}
	case "net":
		if q.Within.IsValid() {
			return control.Groups{By: by, Groups: g.Groups}, nil
		}
		g.LeftOut = 7
		g.Groups = []control.Group{
			{
				Network: netip.MustParsePrefix("198.51.100.0/24"),
				Owner:   control.Owner{AS: 64496, Name: "Example Net", Country: "DE"},
				Blocks:  30,
				Drops:   100,
				Known:   1,
				Share:   0.75,
			},
			{Network: netip.MustParsePrefix("198.18.0.0/16"), Rest: true, Blocks: 10, Drops: 800, Share: 0.25},
		}
	}
	return g, nil
}

// Writers reports two known senders for every AS, and for each network that contains 192.0.2.7.
func (fa *fakeAgent) Writers(_ context.Context, selector control.NetworkSelector) (control.KnownSenders, error) {
	known := control.KnownSenders{
		Senders: 2,
		Last:    fixedNow,
		Latest: []control.KnownSender{
			{Source: netip.MustParsePrefix("192.0.2.7/32"), Name: "mail.example.org", Days: 9, Last: fixedNow},
		},
	}
	if selector.AS != 0 {
		known.Name = "Example Net"
		known.Networks = 3
	} else if !selector.Prefix.Contains(known.Latest[0].Source.Addr()) {
		return control.KnownSenders{}, nil
	}
	return known, nil
}

// BlockAS reports a feed of three prefixes, without changing the block table.
func (fa *fakeAgent) BlockAS(_ string, as uint32, dur time.Duration, _ bool, _ string) (control.ASDone, error) {
	f := control.FeedDone{Feed: block.FeedInfo{Name: "as64496", Until: fixedNow.Add(dur), Prefixes: 3, Known: 2}}
	return control.ASDone{FeedDone: f, AS: as, Name: "Example Net"}, nil
}

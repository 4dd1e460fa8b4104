package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file implements `mxshieldctl origin forget`, which removes a node that is down from the members of all nodes.

// A ForgetRequest names the node to forget.
type ForgetRequest struct {
	Name string         `json:"name"`
	Addr netip.AddrPort `json:"addr,omitzero"` // for a peer that has the node only in its config
}

// forgetEverywhere forgets a node here and on all peers. It asks them even if this node does not know the name, so that
// the command can be repeated for a peer that has missed it.
func (c *Cluster) forgetEverywhere(user, name string) (string, error) {
	request := ForgetRequest{Name: name}
	request.Addr, _ = c.findNode(name)
	own := c.Forget(user, request)
	if own.Ignores != "" {
		return "", &control.Error{
			Status: http.StatusConflict,
			Text:   fmt.Sprintf("cannot forget node %.64q: %s", name, own.Ignores),
			Hint:   "see `mxshieldctl manual cluster` to remove a node",
		}
	}

	replies := c.Ask(context.Background(), BlockRequest{Forget: &request})
	replies = append(replies, Reply{Node: c.opts.Node, BlockResponse: own})
	if !slices.ContainsFunc(replies, func(r Reply) bool { return r.KnewNode }) {
		if slices.ContainsFunc(c.Peers().Members, func(p control.Peer) bool { return p.Name == name }) {
			return "", &control.Error{
				Status: http.StatusNotFound,
				Text:   fmt.Sprintf("%.100q was never reached, and is listed only because it is in the config", name),
				Hint:   "remove it from cluster.peers and reload the agent, on each node that lists it",
			}
		}
		return "", unknownNodeError(name)
	}

	var listing, unconfirmed []string
	for _, reply := range replies {
		isForgottenNode := reply.Node == own.ListedAs // its entry in the config is now an unreached peer
		if !isForgottenNode && (reply.Err != nil || reply.Ignores != "") {
			unconfirmed = append(unconfirmed, reply.Node)
		}
		if reply.ListedAs != "" {
			listing = append(listing, fmt.Sprintf("%s (as %.100q)", reply.Node, reply.ListedAs))
		}
	}

	msg := "node " + name + " forgotten"
	if len(unconfirmed) > 0 {
		msg += "; NOT confirmed by " + hint.List(unconfirmed) +
			": repeat the command when they are running and no longer show it as alive"
	}
	if len(listing) > 0 {
		msg += "; cluster.peers still lists it on " + hint.List(listing) +
			": remove it there and reload the agent, or remove it from DNS"
	}
	return msg, c.state.SyncAll()
}

// Forget forgets a node on this node only. user is for the audit trail.
func (c *Cluster) Forget(user string, request ForgetRequest) (response BlockResponse) {
	conn, err := c.Gossip()
	if err != nil {
		return BlockResponse{Ignores: err.Error()}
	}

	addr, isKnown := c.findNode(request.Name)
	listedAs, isAlive := conn.Forget(request.Name, cmp.Or(addr, request.Addr))
	if isAlive {
		response.Ignores = "it is alive"
	} else if isKnown {
		c.state.RecordManual(user, "origin forget", noPrefix, request.Name)
		c.syncMembers(conn)
	}
	response.KnewNode = isKnown
	response.ListedAs = listedAs
	return response
}

// findNode reports whether `mxshieldctl peers` lists a node, and returns its address if it has one.
func (c *Cluster) findNode(name string) (addr netip.AddrPort, ok bool) {
	node := c.findOrigin(name)
	if node != nil {
		addr, _ = netip.ParseAddrPort(node.Addr) // a node that is gone has none
	}
	return addr, node != nil
}

// originClearTimes returns when `origin clear` was last run for each node.
func (c *Cluster) originClearTimes() map[string]time.Time {
	times := map[string]time.Time{}
	suspended := c.opts.Table.Suspended()
	for _, e := range c.opts.Table.OriginClears() {
		if e.Since.After(times[e.Target]) && !slices.Contains(suspended, e.Origin) {
			times[e.Target] = e.Since
		}
	}
	return times
}

package cluster

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/gossip"
)

// This file serves two groups of commands of mxshieldctl:
//
//   - `cluster key` replaces the key that encrypts the traffic between the nodes. The operator adds the new key on
//     every node, then uses it on every node, and finally removes the old one.
//   - `origin` acts on all entries that one node, their origin, has created.

// errNoCluster is returned for requests that require a cluster if none is configured.
var errNoCluster = &control.Error{
	Status: http.StatusConflict,
	Text:   "this host is not part of a cluster: the config has no cluster section",
	Hint:   "see `mxshieldctl manual cluster` to set up a cluster",
}

// noPrefix is the prefix in the audit record of a command that concerns no address.
var noPrefix netip.Prefix

// Gossip returns the open gossip connection, or an error that explains why there is none.
func (c *Cluster) Gossip() (*gossip.Cluster, error) {
	if c.replica == nil {
		return nil, errNoCluster
	}

	conn := c.transport.Gossip.Load()
	if conn == nil {
		return nil, &control.Error{
			Status: http.StatusConflict,
			Text:   "this node has not joined the cluster yet",
			Hint:   "run `mxshieldctl status` to see why",
		}
	}
	return conn, nil
}

// Keys returns the cluster keys for `mxshieldctl cluster key list`.
func (c *Cluster) Keys() ([]control.Key, error) {
	conn, err := c.Gossip()
	if err != nil {
		return nil, err
	}

	list := []control.Key{}
	for _, k := range conn.Keys() {
		list = append(list, control.Key{
			ID:      k.Name,
			Held:    k.Held,
			Used:    k.Used,
			HeldBy:  k.HeldBy,
			UsedBy:  k.UsedBy,
			Missing: k.Missing,
		})
	}
	return list, nil
}

// ChangeKey implements `mxshieldctl cluster key add`, `use` and `remove`. It affects only this node, because keys are
// never sent to peers.
func (c *Cluster) ChangeKey(user string, req control.KeyRequest) (msg string, err error) {
	conn, err := c.Gossip()
	if err != nil {
		return "", err
	}

	id, err := applyKeyRequest(conn, req)
	if err != nil {
		return "", toConflictError(err)
	}

	c.state.RecordManual(user, "key "+req.Do, noPrefix, id.String())
	msg = describeKeyChange(conn, req.Do, id)
	return msg, c.state.Sync()
}

// applyKeyRequest adds, uses or removes a key, and returns its ID.
func applyKeyRequest(conn *gossip.Cluster, req control.KeyRequest) (id gossip.KeyID, err error) {
	if req.Do == "add" {
		return conn.AddKey(req.Key)
	}

	keys := conn.Keys()
	i := slices.IndexFunc(keys, func(k gossip.Key) bool { return k.Name == strings.ToLower(req.ID) })
	if i < 0 {
		return id, &control.Error{
			Status: http.StatusNotFound,
			Text:   fmt.Sprintf("unknown key ID %.20q", req.ID),
			Hint:   "run `mxshieldctl cluster key list` to see the key IDs",
		}
	}

	id = keys[i].ID
	switch req.Do {
	case "use":
		return id, conn.UseKey(id, req.Force)
	case "remove":
		return id, conn.RemoveKey(id, req.Force)
	}
	return id, nil
}

// toConflictError converts a gossip error that has a hint to an API error with status 409. It returns other errors
// unchanged.
func toConflictError(err error) error {
	if h, ok := errors.AsType[*hint.Error](err); ok {
		return &control.Error{Status: http.StatusConflict, Text: err.Error(), Hint: h.Hint}
	}
	return err
}

// describeKeyChange tells the operator what an action has done, and what the next step of the rotation is.
func describeKeyChange(conn *gossip.Cluster, action string, id gossip.KeyID) string {
	var lacking, notUsing []string // the nodes that are not known to hold the key, and to encrypt with it
	for _, key := range conn.Keys() {
		if key.ID != id {
			continue
		}
		lacking = key.Missing
		for _, m := range conn.Members() {
			if m.State != gossip.Left && !slices.Contains(key.UsedBy, m.Name) {
				notUsing = append(notUsing, m.Name)
			}
		}
	}

	switch {
	case action == "add" && len(lacking) > 0:
		return fmt.Sprintf("key %s added on this node; not yet confirmed on %s: "+
			"add it there, then run `mxshieldctl cluster key use %[1]s` on every node",
			id, control.SummarizeNames(lacking))
	case action == "add":
		return fmt.Sprintf("key %s added on this node; all nodes have it: "+
			"run `mxshieldctl cluster key use %[1]s` on every node", id)
	case action == "use" && len(notUsing) > 0:
		return fmt.Sprintf("this node now encrypts with key %s; not yet confirmed on %s",
			id, control.SummarizeNames(notUsing))
	case action == "use":
		return fmt.Sprintf("this node now encrypts with key %s; all nodes use it: "+
			"wait 30 seconds, then remove the old key on every node", id)
	}
	return fmt.Sprintf("key %s removed from this node", id)
}

// ChangeOrigin implements `mxshieldctl origin suspend`, `resume` and `clear`, which stop enforcing, enforce again, or
// undo the entries that one node has created, and `origin forget`.
func (c *Cluster) ChangeOrigin(user string, req control.OriginRequest) (string, error) {
	if c.replica == nil {
		return "", errNoCluster
	}

	if req.Do == "forget" {
		return c.forgetEverywhere(user, req.Node)
	}

	node := c.findOrigin(req.Node)
	if node == nil {
		return "", unknownNodeError(req.Node)
	}
	switch req.Do {
	case "suspend":
		return c.suspendOrigin(user, node)
	case "resume":
		return c.resumeOrigin(user, node)
	}
	return c.clearOrigin(user, node)
}

// findOrigin returns the node that `mxshieldctl peers` lists under a name, or nil.
func (c *Cluster) findOrigin(name string) *control.Peer {
	for _, m := range c.Peers().Members {
		// A configured peer that was never reached is listed under its entry in cluster.peers, which may be an address.
		// Its name is a node name only if it was a member before, and so has an address or entries.
		hasReplicated := m.Entries > 0 || m.Lag > 0 || m.Suspended
		isConfigEntry := m.State == string(gossip.Unreached) && m.Addr == "" && !hasReplicated
		if m.Name == name && !isConfigEntry {
			return &m
		}
	}
	return nil
}

func unknownNodeError(name string) error {
	return &control.Error{
		Status: http.StatusNotFound,
		Text:   fmt.Sprintf("unknown node %.64q", name),
		Hint:   "run `mxshieldctl peers` to see the node names",
	}
}

// suspendOrigin stops enforcing a peer's entries on this node.
func (c *Cluster) suspendOrigin(user string, node *control.Peer) (string, error) {
	if node.Name == c.opts.Node {
		return "", &control.Error{
			Status: http.StatusConflict,
			Text:   "a node cannot suspend itself",
			Hint:   "suspend this node on its peers, or run `mxshieldctl off` to stop filtering here",
		}
	}
	changed := c.replica.Suspend(node.Name)
	if !changed {
		return fmt.Sprintf("peer %s is already suspended on this node", node.Name), nil
	}

	c.state.RecordManual(user, "origin suspend", noPrefix, node.Name)
	msg := fmt.Sprintf("peer %s suspended: this node stops enforcing its %s "+
		"until you run `mxshieldctl origin resume %[1]s`", node.Name, countEntries(node))
	return msg, c.state.SyncAll()
}

// resumeOrigin undoes a suspension, whether it was made by an operator or automatically.
func (c *Cluster) resumeOrigin(user string, node *control.Peer) (string, error) {
	changed := c.replica.Resume(node.Name)
	if !changed {
		return fmt.Sprintf("peer %s is not suspended on this node", node.Name), nil
	}

	c.state.RecordManual(user, "origin resume", noPrefix, node.Name)
	msg := fmt.Sprintf("peer %s resumed: this node enforces its %s again", node.Name, countEntries(node))
	return msg, c.state.SyncAll()
}

// clearOrigin cancels the existing entries of a node. It does so with a new entry, which is replicated to all nodes.
func (c *Cluster) clearOrigin(user string, node *control.Peer) (string, error) {
	entry, err := c.opts.Table.ClearOrigin(node.Name, time.Now())
	if err != nil {
		return "", err
	}
	c.opts.Submit(engine.OriginCleared(node.Name))
	c.state.RecordManual(user, "origin clear", noPrefix, node.Name)

	outlook := "its new entries will be enforced"
	if node.Suspended {
		outlook = "it stays suspended on this node until you run `mxshieldctl origin resume " + node.Name + "`"
	}
	msg := fmt.Sprintf("entries of node %s cleared on all nodes (%s); %s", node.Name, countEntries(node), outlook)
	return msg, c.state.Sync(entry)
}

func countEntries(node *control.Peer) string { return hint.Count(node.Entries, "entry", "entries") }

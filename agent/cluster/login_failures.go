package cluster

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"hash"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file tells the peers which accounts are under attack. An attacker may guess the password of one account from
// many addresses, of which each node sees only a few. The nodes therefore exchange, for each such login name, the
// number of addresses that failed. The name itself is never sent.

// A LoginHasher computes the keyed hashes by which the nodes of a cluster refer to a login name. The key is derived
// from the cluster key, so all nodes compute the same hash.
type LoginHasher struct {
	keyFile string
	macs    atomic.Pointer[sync.Pool] // of HMACs with the key; nil until the key file has been read
}

// NewLoginHasher returns a LoginHasher for the cluster key in keyFile, which may be empty.
func NewLoginHasher(keyFile string) *LoginHasher {
	hasher := &LoginHasher{keyFile: keyFile}
	hasher.refresh()
	return hasher
}

// refresh rereads the cluster key, which may have changed. h is nil on a standalone node.
func (h *LoginHasher) refresh() {
	if h == nil {
		return
	}

	var key []byte // the key stays empty for a cluster that uses loopback only
	if h.keyFile != "" {
		keys, err := gossip.DeriveKeys(h.keyFile, "login names")
		if err != nil {
			return // keep using the previous key
		}
		key = keys[0] // derived from the active cluster key
	}
	h.macs.Store(&sync.Pool{New: func() any { return hmac.New(sha256.New, key) }})
}

// Hash returns the hash of a login name, or the zero value if the key file could never be read.
func (h *LoginHasher) Hash(login string) (sum accounts.LoginHash) {
	macs := h.macs.Load()
	if macs == nil {
		return sum
	}

	mac := macs.Get().(hash.Hash)
	defer macs.Put(mac)
	mac.Reset()
	mac.Write([]byte(login))
	copy(sum[:], mac.Sum(nil))
	return sum
}

// Run rereads the cluster key once a minute until ctx is done.
func (h *LoginHasher) Run(ctx context.Context) {
	task.Every(ctx, time.Minute, func(time.Time) { h.refresh() })
}

// loginFailures returns the logins that fail from many addresses, for replication to the peers. A node that does not
// share its blocks reports none, because the counts could cause a block on a peer.
func (c *Cluster) loginFailures() (list []replica.LoginFailures) {
	if !c.opts.SharesBlocks {
		return nil
	}
	for _, failures := range c.opts.Logins.LoginFailures(c.trustedNow()) {
		list = append(list, replica.LoginFailures{Mark: failures.Hash, Sources: failures.Sources})
	}
	return list
}

// mergeLoginFailures stores a peer's counts of the addresses that fail to log in under each name.
func (c *Cluster) mergeLoginFailures(peer string, list []replica.LoginFailures) {
	converted := make([]accounts.LoginFailures, 0, len(list))
	for _, failures := range list {
		converted = append(converted, accounts.LoginFailures{Hash: failures.Mark, Sources: failures.Sources})
	}
	c.opts.Logins.MergeLoginFailures(peer, converted, c.trustedNow())
}

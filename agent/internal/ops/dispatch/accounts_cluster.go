package dispatch

import (
	"crypto/hmac"
	"crypto/sha256"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// A LoginHasher computes the keyed hashes by which the nodes of a cluster refer to a login name.
type LoginHasher struct {
	keyFile string
	key     atomic.Pointer[[]byte]
}

// NewLoginHasher returns a LoginHasher for the cluster key in keyFile, which may be empty.
func NewLoginHasher(keyFile string) *LoginHasher {
	m := &LoginHasher{keyFile: keyFile}
	m.refresh()
	return m
}

// refresh rereads the cluster key, which may have changed.
func (m *LoginHasher) refresh() {
	if m == nil {
		return
	}
	var key []byte // the key stays empty for a cluster that uses loopback only
	if file := m.keyFile; file != "" {
		keys, err := gossip.DeriveKeys(file, "login names")
		if err != nil {
			return // keep using the previous key
		}
		key = keys[0]
	}
	m.key.Store(&key)
}

// Hash returns the hash of a login name.
func (m *LoginHasher) Hash(login string) (hash accounts.LoginHash) {
	key := m.key.Load()
	if key == nil {
		return hash
	}
	h := hmac.New(sha256.New, *key)
	h.Write([]byte(login))
	copy(hash[:], h.Sum(nil))
	return hash
}

// LoginFailures returns the logins that fail from many addresses, for replication to the peers.
func (m *AccountMonitor) LoginFailures() (list []replica.LoginFailures) {
	for _, t := range m.opts.Logins.LoginFailures(m.opts.Table.TrustedNow(time.Now())) {
		list = append(list, replica.LoginFailures{Mark: t.Hash, Sources: t.Sources})
	}
	return list
}

// MergeLoginFailures stores a peer's counts of the addresses that fail to log in under each name.
func (m *AccountMonitor) MergeLoginFailures(peer string, list []replica.LoginFailures) {
	tried := make([]accounts.LoginFailures, 0, len(list))
	for _, g := range list {
		tried = append(tried, accounts.LoginFailures{Hash: g.Mark, Sources: g.Sources})
	}
	m.opts.Logins.MergeLoginFailures(peer, tried, m.opts.Table.TrustedNow(time.Now()))
}

// maintainLogins reloads the cluster key, discards the login failure counts of suspended peers and expires login
// records. It is called once a minute.
func (m *AccountMonitor) maintainLogins(now time.Time) {
	m.opts.Hasher.refresh()
	for _, name := range m.opts.Table.Suspended() {
		m.opts.Logins.MergeLoginFailures(name, nil, now)
	}
	m.opts.Logins.Tick(now)
}

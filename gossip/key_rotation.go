package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file replaces the key of a running cluster without losing a message. The operator runs each step on every node
// before starting the next:
//
//	step            encrypts with  decrypts with
//	(before)        old            old
//	AddKey(new)     old            old, new
//	UseKey(new)     new            old, new
//	RemoveKey(old)  new            new
//
// Members advertise the IDs of their keys, the active one first. UseKey and RemoveKey use them to check that all
// members have completed the previous step.

// Key describes a key that this node or another member holds. A node holds up to two keys. It decrypts with both and
// encrypts with the active one.
type Key struct {
	ID     KeyID    `json:"-"`
	Name   string   `json:"id"`
	Held   bool     `json:"held"` // true if this node holds the key
	Used   bool     `json:"used"` // true if this node encrypts with the key
	HeldBy []string `json:"held_by"`
	UsedBy []string `json:"used_by"`
	// Missing lists the members and configured peers that are not known to hold the key. It includes failed members,
	// but not those that left.
	Missing []string `json:"missing"`
}

// Keys lists the keys of the cluster. The one that this node uses comes first.
func (c *Cluster) Keys() []Key {
	c.keyMu.Lock()
	held := c.keyIDs()
	c.keyMu.Unlock()
	members := c.Members()

	// Collect the keys that any member holds.
	ids := slices.Clone(held)
	for _, m := range members {
		for _, id := range m.keys {
			if !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}

	// Find out who holds and who uses each of them.
	var list []Key
	for _, id := range ids {
		key := Key{
			ID:   id,
			Name: id.String(),
			Held: slices.Contains(held, id),
			Used: len(held) > 0 && held[activeKey] == id,
		}
		for _, m := range members {
			if m.State == Left {
				continue
			}
			if !slices.Contains(m.keys, id) {
				key.Missing = append(key.Missing, m.Name)
				continue
			}
			key.HeldBy = append(key.HeldBy, m.Name)
			if m.keys[activeKey] == id {
				key.UsedBy = append(key.UsedBy, m.Name)
			}
		}
		list = append(list, key)
	}
	return list
}

// keyIDs returns the IDs of this node's keys. The caller must hold keyMu.
func (c *Cluster) keyIDs() (ids []KeyID) {
	for _, k := range c.keys {
		ids = append(ids, keyID(k))
	}
	return ids
}

var errNoKeys = hint.Add(errors.New("no cluster key is configured on this node"),
	"set cluster.key_file in the config on every node, and restart the agents")

// These are the indexes into the list of the one or two keys of a node.
const (
	activeKey = 0 // the key with which the node encrypts
	otherKey  = 1
)

const (
	maxNamesInError = 5
	propagationHint = " (this can take a minute to propagate), " +
		"or use --force to ignore nodes that were removed permanently"
)

// AddKey adds a second cluster key. This node then accepts messages encrypted with that key, but does not encrypt with
// it until UseKey is called.
func (c *Cluster) AddKey(key string) (KeyID, error) {
	decoded, err := ParseKey(key)
	if err != nil {
		return KeyID{}, err
	}
	id := keyID(decoded)

	c.keyMu.Lock()
	defer c.keyMu.Unlock()
	switch {
	case c.codec.unencrypted:
		return id, errNoKeys
	case slices.Contains(c.keyIDs(), id):
		return id, nil
	case len(c.keys) >= maxKeys:
		return id, hint.Add(errors.New("keyring already contains two keys"),
			"finish the current key rotation first: use one key on all nodes, then remove the other")
	}
	return id, c.installKeysLocked(append(slices.Clone(c.keys), decoded))
}

// UseKey makes this node encrypt with the given key. Unless force is set, it fails if a member or configured peer is
// not known to hold the key, since such a peer could no longer decrypt this node's messages.
func (c *Cluster) UseKey(id KeyID, force bool) error {
	c.keyMu.Lock()
	defer c.keyMu.Unlock()

	if c.codec.unencrypted {
		return errNoKeys
	}
	i := slices.Index(c.keyIDs(), id)
	if i < 0 {
		return hint.Add(fmt.Errorf("key %s is not in the keyring", id), "add the key on every node first")
	}

	if !force {
		if err := c.checkHeldByAll(id); err != nil {
			return err
		}
	}

	if i == activeKey {
		return nil
	}
	return c.installKeysLocked([][]byte{c.keys[otherKey], c.keys[activeKey]})
}

// checkHeldByAll returns an error if a member or configured peer is not known to hold the key.
func (c *Cluster) checkHeldByAll(id KeyID) error {
	var lacking []string
	for _, m := range c.Members() {
		if m.State != Left && !slices.Contains(m.keys, id) {
			lacking = append(lacking, m.Name)
		}
	}

	if len(lacking) > 0 {
		return hint.Add(fmt.Errorf("key %s may be missing on %s", id, hint.JoinFirst(lacking, maxNamesInError)),
			"add the key on every node first"+propagationHint)
	}
	return nil
}

// RemoveKey removes a key that this node does not encrypt with. Unless force is set, it fails while any member uses the
// key and for 30 seconds afterwards, since messages may still be in flight.
func (c *Cluster) RemoveKey(id KeyID, force bool) error {
	c.keyMu.Lock()
	defer c.keyMu.Unlock()

	if c.codec.unencrypted {
		return errNoKeys
	}
	switch i := slices.Index(c.keyIDs(), id); {
	case i < 0:
		return hint.Add(fmt.Errorf("key %s is not in the keyring", id),
			"run `mxshieldctl cluster key list` to list the keys")
	case i == activeKey:
		return hint.Add(fmt.Errorf("key %s is the active key on this node", id),
			"switch to the other key on every node first")
	}

	if !force {
		if err := c.checkUnusedLocked(id); err != nil {
			return err
		}
	}
	return c.installKeysLocked([][]byte{c.keys[activeKey]})
}

// checkUnusedLocked returns an error if messages encrypted with the key may still arrive.
func (c *Cluster) checkUnusedLocked(id KeyID) error {
	active := keyID(c.keys[activeKey])
	now := time.Now()

	var stillUsing []string
	var wait time.Duration // until the member that switched last has used the new key for keyRemovalDelay
	for _, m := range c.Members() {
		if m.State == Left {
			continue
		}
		hasSwitched := slices.Contains(m.keys, active) && m.keys[activeKey] != id
		if hasSwitched {
			wait = max(wait, c.tuning.keyRemovalDelay-now.Sub(m.activeKeySince))
		} else {
			stillUsing = append(stillUsing, m.Name)
		}
	}

	if len(stillUsing) > 0 {
		names := hint.JoinFirst(stillUsing, maxNamesInError)
		return hint.Add(fmt.Errorf("key %s may still be in use on %s", id, names),
			"switch to the other key on every node first"+propagationHint)
	}
	if wait > 0 {
		delay := hint.Duration(wait.Round(time.Second) + time.Second)
		return hint.Add(fmt.Errorf("key %s was in use very recently", id),
			fmt.Sprintf("try again in %s; messages encrypted with this key may still be in transit", delay))
	}
	return nil
}

// installKeysLocked writes the key file, updates the keys in memory and then notifies the members. There must never be
// more than two keys, because memberlist's Keyring.RemoveKey shifts the remaining keys in place while readers may be
// using them.
func (c *Cluster) installKeysLocked(keys [][]byte) error {
	err := writeKeys(c.opts.KeyFile, keys)
	notWritable := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
	if notWritable && c.opts.SaveKeys != nil {
		err = c.opts.SaveKeys(formatKeys(keys))
	}
	if err != nil {
		return err
	}

	old := c.keys
	c.keys = keys

	// Update the transport's keys before memberlist's keyring. The transport validates all input first, and would
	// otherwise reject messages that memberlist can decrypt.
	if err := c.codec.setKeys(keys); err != nil {
		return err
	}

	for _, k := range keys {
		if err := c.keyring.AddKey(k); err != nil {
			return err
		}
	}
	if err := c.keyring.UseKey(keys[activeKey]); err != nil {
		return err
	}

	for _, k := range old {
		if slices.ContainsFunc(keys, func(kept []byte) bool { return bytes.Equal(k, kept) }) {
			continue
		}
		if err := c.keyring.RemoveKey(k); err != nil {
			return err
		}
	}

	c.members.setSelfMeta(c.encodeLocalMeta())
	c.scheduleMetaUpdate()
	return nil
}

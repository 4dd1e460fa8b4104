package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"
	"time"

	hints "github.com/mxshield/mxshield/agent/hint"
)

// This file replaces the key of a running cluster. The operator calls AddKey on every node, then UseKey, and finally
// RemoveKey for the old key. Each step checks that all members have completed the previous one.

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

	ids := slices.Clone(held)
	for _, m := range members {
		for _, k := range m.keys {
			if !slices.Contains(ids, k) {
				ids = append(ids, k)
			}
		}
	}

	var list []Key
	for _, id := range ids {
		k := Key{ID: id, Name: id.String(), Held: slices.Contains(held, id), Used: len(held) > 0 && held[0] == id}
		for _, m := range members {
			switch i := slices.Index(m.keys, id); {
			case m.State == Left:
			case i < 0:
				k.Missing = append(k.Missing, m.Name)
			default:
				k.HeldBy = append(k.HeldBy, m.Name)
				if i == 0 {
					k.UsedBy = append(k.UsedBy, m.Name)
				}
			}
		}
		list = append(list, k)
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

var errNoKeys = withHint(errors.New("no cluster key is configured on this node"),
	"set cluster.key_file in the config on every node, and restart the agents")

const (
	maxNamesInError = 5
	propagationHint = " (this can take a minute to propagate), " +
		"or use --force to ignore nodes that were removed permanently"
)

// AddKey adds a second cluster key. This node then accepts messages encrypted with that key, but does not encrypt with
// it until UseKey is called.
func (c *Cluster) AddKey(key string) (KeyID, error) {
	k, err := ParseKey(key)
	if err != nil {
		return KeyID{}, err
	}
	id := keyID(k)

	c.keyMu.Lock()
	defer c.keyMu.Unlock()
	switch {
	case c.codec.unencrypted:
		return id, errNoKeys
	case slices.Contains(c.keyIDs(), id):
		return id, nil
	case len(c.keys) >= maxKeys:
		return id, withHint(errors.New("keyring already contains two keys"),
			"finish the current key rotation first: use one key on all nodes, then remove the other")
	}
	return id, c.installKeysLocked(append(slices.Clone(c.keys), k))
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
		return withHint(fmt.Errorf("key %s is not in the keyring", id), "add the key on every node first")
	}

	if !force {
		if err := c.checkHeldByAll(id); err != nil {
			return err
		}
	}

	if i == 0 {
		return nil
	}
	return c.installKeysLocked([][]byte{c.keys[i], c.keys[1-i]})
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
		return withHint(fmt.Errorf("key %s may be missing on %s", id, hints.JoinFirst(lacking, maxNamesInError)),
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
		return withHint(fmt.Errorf("key %s is not in the keyring", id),
			"run `mxshieldctl cluster key list` to list the keys")
	case i == 0:
		return withHint(fmt.Errorf("key %s is the active key on this node", id),
			"switch to the other key on every node first")
	}

	if !force {
		if err := c.checkUnusedLocked(id); err != nil {
			return err
		}
	}
	return c.installKeysLocked(c.keys[:1:1])
}

// checkUnusedLocked returns an error if messages encrypted with the key may still arrive.
func (c *Cluster) checkUnusedLocked(id KeyID) error {
	active := keyID(c.keys[0])
	now := time.Now()

	var stillUsing []string
	var wait time.Duration
	for _, m := range c.Members() {
		switch {
		case m.State == Left:
		case len(m.keys) == 0 || m.keys[0] == id || !slices.Contains(m.keys, active):
			stillUsing = append(stillUsing, m.Name)
		default:
			wait = max(wait, c.tuning.keyRemovalDelay-now.Sub(m.activeKeySince))
		}
	}

	if len(stillUsing) > 0 {
		names := hints.JoinFirst(stillUsing, maxNamesInError)
		return withHint(fmt.Errorf("key %s may still be in use on %s", id, names),
			"switch to the other key on every node first"+propagationHint)
	}
	if wait > 0 {
		delay := hints.Duration(wait.Round(time.Second) + time.Second)
		return withHint(fmt.Errorf("key %s was in use very recently", id),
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
	if err := c.keyring.UseKey(keys[0]); err != nil {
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

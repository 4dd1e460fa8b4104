package maillog

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
)

// names makes hashes of user names, addresses and queue ids. Events and tables hold these hashes, never the names
// themselves. They are the same after a restart, and different under another seed. They do not protect a name from somebody
// who has both the seed and a list of names.
//
// 0 means "no name", so no name has the hash 0.
type names struct {
	seed    uint64
	host    uint64 // hash of the host that wrote the line being read; one log may hold the lines of several hosts
	queue   uint64 // hashStart of the queue ids of this host
	domains domainCache
	typed   []byte // see unquoted
}

func (n *names) setHost(host uint64) {
	if n.host != host || n.queue == 0 {
		n.host, n.queue = host, hashStart(n.seed^host)
	}
}

// userHash is the hash of a login name, in any case.
func (n *names) userHash(name []byte) uint64 {
	if len(name) == 0 || string(name) == "(unavailable)" {
		return 0
	}
	return max(1, hash(n.seed, name, true))
}

// senderHash is the hash of a sender's domain; 0 for the null sender.
func (n *names) senderHash(sender []byte) uint64 {
	i := bytes.LastIndexByte(sender, '@')
	if i < 0 {
		return 0
	}
	return max(1, hash(n.seed, sender[i:], true))
}

// queueKey is the hash of a queue id and its host. The Postfix instance is not part of it, because smtpd and qmgr of one
// instance may log under different names. So two instances on one host may swap the credit for a message, if both use the
// same short queue id within half an hour.
func (n *names) queueKey(id []byte) uint64 { return max(1, hashFrom(n.queue, id, false)) }

// processKey is the hash of the process that wrote a line. It serves one client at a time.
func (n *names) processKey(h *header) uint64 {
	return max(1, stir(hash(n.seed^n.host, h.tag, false)^hash(^n.seed, h.pid, false)))
}

// recipientHash is the hash of a refused recipient; 0 for none. Addresses that differ only in their +tag have the same
// hash. A dash is part of the name: many sites have names with a dash, so info-sales and info-shop are two guesses.
func (n *names) recipientHash(a []byte) uint64 {
	if len(a) == 0 {
		return 0
	}
	return n.recipientHashAt(a, lastAt(a))
}

// recipientHashAt is recipientHash for an address that is not empty and has its last @ at position at (-1: none).
func (n *names) recipientHashAt(a []byte, at int) uint64 {
	local, domain := splitAt(a, at)
	if i := bytes.IndexByte(local, '+'); i > 0 {
		local = local[:i]
	}
	return n.addressHash(local, domain)
}

// deliveredHashes are those of a recipient that got a message, and of the address that the client asked for: Event.User
// and Event.Asked of a Recipient. In the first, everything behind the first + or - is left out: a sender who knows one
// mailbox must not look like one who knows many.
func (n *names) deliveredHashes(to, asked []byte) (mailbox, address uint64) {
	at := lastAt(to)
	local, domain := splitAt(to, at)
	i := 1
	for i < len(local) && local[i] != '+' && local[i] != '-' {
		i++
	}
	mailbox = n.addressHash(local[:min(i, len(local))], domain)
	if i >= len(local) && string(asked) == string(to) { // nearly always, and then the two have the same name
		return mailbox, n.withDomain(mailbox, to, at)
	}
	return mailbox, n.relayedHash(asked, lastAt(asked))
}

// relayedHash is the hash of a recipient in somebody else's domain. Its lower half is the hash of the domain.
func (n *names) relayedHash(a []byte, at int) uint64 {
	return n.withDomain(n.recipientHashAt(a, at), a, at)
}

func (n *names) withDomain(h uint64, a []byte, at int) uint64 {
	if at >= 0 {
		h = h&^math.MaxUint32 | n.domains.hash(n.seed, a[at:])&math.MaxUint32
	}
	return max(1, h)
}

func (n *names) addressHash(local, domain []byte) uint64 {
	n.domains.hash(n.seed, domain)
	return max(1, hashFrom(n.domains.locals, local, true))
}

// splitAt splits an address in front of its last @. Without one it is all local part.
func splitAt(a []byte, at int) (local, domain []byte) {
	if at < 0 {
		return a, nil
	}
	return a[:at], a[at:]
}

// domainCache is the last domain and its hash: a site gets mail for few domains.
type domainCache struct {
	n      int // length of the domain; 0: nothing is cached
	text   [48]byte
	sum    uint64
	locals uint64 // hashStart of the local parts in it
}

func (c *domainCache) hash(seed uint64, domain []byte) uint64 {
	if n := c.n; n == 0 || string(c.text[:n]) != string(domain) {
		c.n, c.sum = copy(c.text[:], domain), hash(seed, domain, true)
		c.locals = hashStart(seed ^ c.sum)
		if len(domain) > len(c.text) {
			c.n = 0
		}
	}
	return c.sum
}

// hash reads b in words of eight bytes and mixes each into a wide product with the seed. With fold, ASCII letters count as
// lower case.
func hash(seed uint64, b []byte, fold bool) uint64 { return hashFrom(hashStart(seed), b, fold) }

// hashStart is the part of hash that depends on the seed alone, for those who have many names under one seed.
func hashStart(seed uint64) uint64 { return stir(seed ^ 0xcbf29ce484222325) }

func hashFrom(start uint64, b []byte, fold bool) uint64 {
	const spread, lot = 0x9fb21c651e98df25, 0xd6e8feb86659fd93
	h := start + uint64(len(b))*spread
	for len(b) > 0 {
		var w uint64
		if len(b) >= 8 {
			w, b = binary.LittleEndian.Uint64(b), b[8:]
		} else {
			for i, c := range b {
				w |= uint64(c) << (8 * i)
			}
			b = nil
		}
		if fold {
			w = Lower8(w)
		}
		hi, lo := bits.Mul64(h^w, lot)
		h = bits.RotateLeft64(h, 23) ^ hi ^ lo
	}
	return stir(h)
}

// Lower8 turns the ASCII capitals among eight bytes into lower case.
func Lower8(w uint64) uint64 {
	const ones, highs = 0x0101010101010101, 0x8080808080808080
	low := w &^ highs
	capital := (low + (0x80-'A')*ones) &^ (low + (0x80-'Z'-1)*ones) &^ w & highs
	return w | capital>>2
}

// stir spreads the bits of x over the whole word. No two inputs give the same output.
func stir(x uint64) uint64 {
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

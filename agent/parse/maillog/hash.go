package maillog

import (
	"encoding/binary"
	"math"
	"math/bits"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// nameHasher hashes user names, email addresses and queue IDs. Events and tables hold these hashes instead of the
// names. The hashes are stable across restarts and depend on the seed. They do not protect a name from an attacker who
// has both the seed and a list of candidates.
type nameHasher struct {
	seed       uint64
	hostHash   uint64 // hash of the host that wrote the current line, since hosts may share a log
	unquoteBuf []byte // reusable buffer for a login name with its escapes removed
}

// noName takes the place of the hash if a line has no name. No name hashes to it.
const noName = 0

// shortHash returns the high 32 bits of a hash, which is all that a pendingEntry stores of its sender.
func shortHash(h uint64) uint32 { return uint32(h >> 32) }

// userHash returns the case-insensitive hash of a login name. Postfix logs "(unavailable)" if it has none.
func (n *nameHasher) userHash(name []byte) uint64 {
	if len(name) == 0 || string(name) == "(unavailable)" {
		return noName
	}
	return hashFold(n.seed, name)
}

// PortableHash returns a case-insensitive hash of a name that is the same on all hosts. It has no secret seed, so no
// more than a few of its bits may be stored or sent.
func PortableHash(name []byte) uint64 { return hashFold(0, name) }

// HashDomain returns a PortableHash of the domain of an email address, or 0 if it has none.
func HashDomain(address []byte) uint32 {
	domain := domainOf(address)
	if domain == nil {
		return 0
	}
	return uint32(PortableHash(domain) >> 32)
}

// hashDomainOf returns the hash of the domain of an email address, or noName if it has none, like the null sender.
func (n *nameHasher) hashDomainOf(address []byte) uint64 {
	domain := domainOf(address)
	if domain == nil {
		return noName
	}
	return n.domainHash(domain)
}

// srsSender matches an address of the Sender Rewriting Scheme, and captures the original domain and local part. The
// separator after SRS0 or SRS1 may also be + or -, and an SRS1 address keeps that of the first forwarder.
//
//	SRS0=HASH=TT=example.net=joe@forwarder.example
//	SRS1=HASH=forwarder.example==HASH=TT=example.net=joe@second.example
//	anna+SRS=HASH=TT=example.net=joe@forwarder.example (Microsoft 365)
var srsSender = regexp.MustCompile(`(?i)^"?(?:SRS0|SRS1[=+-][^=]+=[^=]+=|[^=]+\+SRS)[=+-][^=]+=[^=]+=([^=@]+)=([^@"]*)`)

// UndoSRS returns the original address in an SRS address, and any other address as it is. SRS gives all senders the
// domain of a forwarder or of this host. A client can forge an SRS address, as it can any other sender.
func UndoSRS(sender []byte) []byte {
	if contains(sender, "=") {
		if match := srsSender.FindSubmatch(sender); match != nil {
			return slices.Concat(match[2], []byte("@"), match[1])
		}
	}
	return sender
}

// batvPrefixes start the tags of Bounce Address Tag Validation. The tag is followed by the separator that ends its
// prefix, and then by the original address:
//
//	prvs=TAG=joe@example.net     (Exim and most gateways)
//	msprvs1=TAG=joe@example.net  (SparkPost)
//	btv1==TAG==joe@example.net   (Barracuda)
var batvPrefixes = []string{"prvs=", "msprvs1=", "btv1=="}

// UndoBATV returns the original address in an address with a BATV tag, and any other address as it is. The address must
// be in lower case.
func UndoBATV(sender []byte) []byte {
	for _, prefix := range batvPrefixes {
		if !hasPrefix(sender, prefix) {
			continue
		}

		separator := prefix[strings.IndexByte(prefix, '='):]
		tag, original, _ := cut(sender[len(prefix):], separator)
		if len(tag) > 0 && !contains(tag, "@") && index(original, "@") > 0 {
			return original
		}
	}
	return sender
}

// senderDomainHash is like hashDomainOf, but undoes SRS.
func (n *nameHasher) senderDomainHash(sender []byte) uint64 { return n.hashDomainOf(UndoSRS(sender)) }

// envelopeSenderHash returns the value of Event.Sender for an address, which is empty for the null sender.
func (n *nameHasher) envelopeSenderHash(sender []byte) uint32 {
	return max(1, shortHash(n.recipientHash(sender)))
}

// queueKey returns the hash of a queue ID and the host that logged it. The Postfix instance name is not included,
// because smtpd and qmgr of one instance may log under different names. As a result, a message can be credited to the
// wrong client if two instances on one host use the same short queue ID within half an hour.
func (n *nameHasher) queueKey(id []byte) uint64 {
	return hash(n.seed^n.hostHash, id)
}

// addrKey returns a map key that combines an address with a hash.
func (n *nameHasher) addrKey(a netip.Addr, h uint64) uint64 {
	b := a.As16()
	return hash(n.seed^h, b[:])
}

// processKey returns a hash that identifies the process that wrote a line. A process serves one client at a time.
func (n *nameHasher) processKey(h *header) uint64 {
	return max(1, mix64(hash(n.seed^n.hostHash, h.tag)^hash(^n.seed, h.pid)))
}

// recipientHash returns the hash of a rejected recipient address, or noName if it is empty. Addresses that differ only
// in their +tag have the same hash. A dash is not treated as a tag delimiter, because at many sites info-sales and
// info-shop are different recipients.
func (n *nameHasher) recipientHash(address []byte) uint64 {
	if len(address) == 0 {
		return noName
	}

	local, domain := splitAddress(address)
	if i := index(local, "+"); i > 0 {
		local = local[:i]
	}
	return n.addressHash(local, domain)
}

// isAddressVariant reports whether the local part of an address has anything that recipientHash ignores.
func isAddressVariant(address []byte) bool {
	local, _ := splitAddress(address)
	return slices.ContainsFunc(local, func(c byte) bool { return c == '+' || isUpper(c) })
}

// mailboxHash returns the hash of the mailbox that received a message. It ignores everything in the local part from the
// first + or - on, so that a sender cannot make one mailbox look like many by varying the tag.
func (n *nameHasher) mailboxHash(address []byte) uint64 {
	local, domain := splitAddress(address)
	end := 1 // a delimiter at the start is part of the name
	for end < len(local) && local[end] != '+' && local[end] != '-' {
		end++
	}
	return n.addressHash(truncate(local, end), domain)
}

// relayRecipientHash is like recipientHash for an address that is not empty, but the low 32 bits of the result are the
// hash of its domain.
func (n *nameHasher) relayRecipientHash(address []byte) uint64 {
	const low32Bits = math.MaxUint32
	h := n.recipientHash(address)
	if domain := domainOf(address); domain != nil {
		h = h&^low32Bits | n.domainHash(domain)&low32Bits
	}
	return max(1, h)
}

// addressHash returns the case-insensitive hash of an address that is given as its local part and "@domain".
func (n *nameHasher) addressHash(local, domain []byte) uint64 {
	return hashFold(n.seed^n.domainHash(domain), local)
}

// domainHash returns the case-insensitive hash of "@domain".
func (n *nameHasher) domainHash(domain []byte) uint64 { return hashFold(n.seed, domain) }

// hash returns a seeded hash of b. It is never 0, which stands for a missing name, host or session.
func hash(seed uint64, b []byte) uint64 { return hashWords(seed, b, false) }

// hashFold is like hash, but hashes ASCII letters as lower case.
func hashFold(seed uint64, b []byte) uint64 { return hashWords(seed, b, true) }

// hashWords mixes eight bytes of b at a time with a 128-bit multiplication. Its results are stored, so they must not
// change between releases.
// If fold is set, ASCII letters are hashed as lower case.
func hashWords(seed uint64, b []byte, fold bool) uint64 {
	const spread, multiplier = 0x9fb21c651e98df25, 0xd6e8feb86659fd93

	h := mix64(seed^0xcbf29ce484222325) + uint64(len(b))*spread
	for len(b) > 0 {
		var padded [8]byte
		b = b[copy(padded[:], b):]

		word := binary.LittleEndian.Uint64(padded[:])
		if fold {
			word = ToLowerASCII8(word)
		}

		hi, lo := bits.Mul64(h^word, multiplier)
		h = bits.RotateLeft64(h, 23) ^ hi ^ lo
	}
	return max(1, mix64(h))
}

// ToLowerASCII8 converts the ASCII upper-case letters among the eight bytes of w to lower case.
func ToLowerASCII8(w uint64) uint64 {
	const ones, highs = 0x0101010101010101, 0x8080808080808080

	// In each byte, the first sum sets the high bit from 'A' up, and the second from the character after 'Z' up.
	low := w &^ highs
	fromA := low + (0x80-'A')*ones
	afterZ := low + (0x80-'Z'-1)*ones
	capital := fromA &^ afterZ &^ w & highs
	return w | capital>>2 // moves each high bit (0x80) to the case bit (0x20)
}

// mix64 is a bijective mixing function that spreads the bits of x over the whole word.
func mix64(x uint64) uint64 {
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

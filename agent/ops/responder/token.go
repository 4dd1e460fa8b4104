package responder

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"time"
)

// This file creates the token at the end of the URL that a blocked sender finds in its queue or bounce. The signed
// token encodes the sender and the expiry of its block, so it grants access only to the page about that block.
//
//	https://mx.example.org/blocked/xjMAB2lL6QDqM8aTTcYS7Nvx
//
// A token has 24 base64url characters for IPv4, 30 for an IPv6 /64 and 40 for an IPv6 address. It encodes:
//
//	address (4, 8 or 16 bytes) | expiry in Unix seconds (4 bytes) | signature (10 bytes)
//
// An 80-bit signature would be short if it could be attacked offline, but each guess requires a request to the agent.

// Token is the decoded content of a link token.
type Token struct {
	Source netip.Prefix // the sender's address, or its IPv6 /64 if the address is unknown
	Until  time.Time    // expiry of the block, in whole seconds; zero if it is permanent
	// ForVisitor is true if the link was given to a visitor of the web page, rather than sent in an SMTP reply. The
	// source then comes from a reverse proxy's header and is less reliable. The field is not encoded, but changes the
	// signature.
	ForVisitor bool
}

// These are the sizes in bytes of the fields that follow the address.
const (
	expirySize    = 4
	signatureSize = 10
)

// TokenLengths lists the possible lengths of an encoded token, longest first.
var TokenLengths = []int{40, 30, 24}

var tokenEncoding = base64.RawURLEncoding

// MakeToken encodes and signs t. Its source must be an IPv4 address, an IPv6 /64 or an IPv6 address.
func MakeToken(key []byte, t Token) string {
	var expiry uint32 // 0 means that the block is permanent
	if !t.Until.IsZero() {
		expiry = uint32(min(max(t.Until.Unix(), 1), math.MaxUint32))
	}

	addr := t.Source.Addr().AsSlice()[:t.Source.Bits()/8]
	payload := binary.BigEndian.AppendUint32(addr, expiry)
	signature := sign(key, payload, t.ForVisitor)
	return tokenEncoding.EncodeToString(append(payload, signature...))
}

// ParseToken decodes a token. ok is false if it is malformed or not signed by any of the keys.
func ParseToken(keys [][]byte, token string) (t Token, ok bool) {
	if !slices.Contains(TokenLengths, len(token)) {
		return t, false
	}
	b, err := tokenEncoding.DecodeString(token)
	// The decoder ignores line breaks and unused bits, but each token must have only one valid spelling.
	if err != nil || tokenEncoding.EncodeToString(b) != token {
		return t, false
	}

	// Each of TokenLengths yields an address of 4, 8 or 16 bytes.
	payload, signature := b[:len(b)-signatureSize], b[len(b)-signatureSize:]
	addr, expiry := payload[:len(payload)-expirySize], payload[len(payload)-expirySize:]
	bits := 8 * len(addr)
	if bits == 64 { // a /64, whose host part is not encoded
		addr = slices.Concat(addr, make([]byte, 8))
	}
	ip, _ := netip.AddrFromSlice(addr)
	t.Source = netip.PrefixFrom(ip, bits)
	if seconds := binary.BigEndian.Uint32(expiry); seconds != 0 {
		t.Until = time.Unix(int64(seconds), 0).UTC()
	}

	// The token says neither which key signed it nor whether it is for a visitor, so try all combinations.
	for _, key := range keys {
		for _, forVisitor := range []bool{false, true} {
			if hmac.Equal(sign(key, payload, forVisitor), signature) {
				t.ForVisitor = forVisitor
				return t, true
			}
		}
	}
	return Token{}, false
}

// sign returns the truncated HMAC of payload.
func sign(key, payload []byte, forVisitor bool) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(payload)
	if forVisitor {
		// A payload always has an even length, so no other payload can equal this one with the extra byte.
		h.Write([]byte{1})
	}
	return h.Sum(nil)[:signatureSize]
}

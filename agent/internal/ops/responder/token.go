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
	// ForVisitor is true if the link was issued to a visitor of the page, whose address is only as reliable as the
	// reverse proxy. It is not encoded, but changes the signature.
	ForVisitor bool
}

const signatureSize = 10

// TokenLengths lists the possible lengths of an encoded token.
var TokenLengths = []int{40, 30, 24}

var tokenEncoding = base64.RawURLEncoding

// MakeToken encodes and signs t. Its source must be an IPv4 address, an IPv6 /64 or an IPv6 address.
func MakeToken(key []byte, t Token) string {
	b := t.Source.Addr().AsSlice()[:t.Source.Bits()/8]
	end := uint32(0)
	if !t.Until.IsZero() {
		end = uint32(min(max(t.Until.Unix(), 1), math.MaxUint32))
	}
	b = binary.BigEndian.AppendUint32(b, end)
	return tokenEncoding.EncodeToString(append(b, sign(key, b, t.ForVisitor)...))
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
	n := len(b) - signatureSize
	switch n {
	case 4 + 4:
		t.Source = netip.PrefixFrom(netip.AddrFrom4([4]byte(b)), 32)
	case 8 + 4, 16 + 4:
		var a [16]byte
		copy(a[:n-4], b)
		t.Source = netip.PrefixFrom(netip.AddrFrom16(a), 8*(n-4))
	default:
		return t, false
	}
	if end := binary.BigEndian.Uint32(b[n-4:]); end != 0 {
		t.Until = time.Unix(int64(end), 0).UTC()
	}
	for _, key := range keys {
		for _, t.ForVisitor = range []bool{false, true} {
			if hmac.Equal(sign(key, b[:n], t.ForVisitor), b[n:]) {
				return t, true
			}
		}
	}
	return Token{}, false
}

func sign(key, b []byte, forVisitor bool) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(b)
	if forVisitor {
		h.Write([]byte{1}) // unambiguous, because the length of b is always even
	}
	return h.Sum(nil)[:signatureSize]
}

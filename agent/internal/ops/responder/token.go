package responder

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"math"
	"net/netip"
	"time"
)

// This file creates the token at the end of the URL that a blocked sender finds in its queue or bounce. The token is
// signed and says which source is blocked until when, so it opens only the page about this block.
//
//	https://mx.example.org/blocked/xjMAB2lL6QDqM8aTTcYS7Nvx
//
// It has 24 letters for IPv4, 30 for an IPv6 /64 and 40 for an IPv6 address, in the alphabet of base64url:
//
//	address 4, 8 or 16 | end in seconds since 1970 4 | signature 10
//
// A signature of 80 bits is short for one that can be tested offline. This one can only be tested by asking the agent.

// Token is what the word says.
type Token struct {
	Source netip.Prefix // an IPv4 address, or an IPv6 /64 or address
	Until  time.Time    // whole seconds; zero: the block has no end
}

const (
	signature = 10
	maxWord   = 64
)

// TokenLengths are those that a word can have.
var TokenLengths = []int{40, 30, 24}

// alphabet is strict: two words that differ are two tokens.
var alphabet = base64.RawURLEncoding.Strict()

// MakeToken returns the word about a block of a source, which must be one that a Token can have.
func MakeToken(key []byte, source netip.Prefix, until time.Time) string {
	b := source.Addr().AsSlice()[:source.Bits()/8]
	end := uint32(0)
	if !until.IsZero() {
		end = uint32(min(max(until.Unix(), 1), math.MaxUint32))
	}
	b = binary.BigEndian.AppendUint32(b, end)
	return alphabet.EncodeToString(append(b, sign(key, b)...))
}

// ParseToken returns what a word says. ok is false if none of the keys has signed it.
func ParseToken(keys [][]byte, word string) (t Token, ok bool) {
	if len(word) > maxWord {
		return t, false
	}
	b, err := alphabet.DecodeString(word)
	if err != nil {
		return t, false
	}
	n := len(b) - signature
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
		if hmac.Equal(sign(key, b[:n]), b[n:]) {
			return t, true
		}
	}
	return Token{}, false
}

func sign(key, b []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(b)
	return h.Sum(nil)[:signature]
}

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

// This file creates the token at the end of the URL that a blocked sender finds in its queue or bounce. The signed
// token encodes the source and the expiry of its block, so it grants access only to the page about that block.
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
	Source netip.Prefix // an IPv4 address, or an IPv6 /64 or address
	Until  time.Time    // expiry of the block, in whole seconds; zero if it is permanent
}

const (
	signatureSize  = 10
	maxTokenLength = 64
)

// TokenLengths lists the possible lengths of an encoded token.
var TokenLengths = []int{40, 30, 24}

// tokenEncoding is base64url in strict mode, so that each token has exactly one valid spelling.
var tokenEncoding = base64.RawURLEncoding.Strict()

// MakeToken returns the signed token for a block. The source must be an IPv4 address, an IPv6 /64 or an IPv6 address.
func MakeToken(key []byte, source netip.Prefix, until time.Time) string {
	b := source.Addr().AsSlice()[:source.Bits()/8]
	end := uint32(0)
	if !until.IsZero() {
		end = uint32(min(max(until.Unix(), 1), math.MaxUint32))
	}
	b = binary.BigEndian.AppendUint32(b, end)
	return tokenEncoding.EncodeToString(append(b, sign(key, b)...))
}

// ParseToken decodes a token. ok is false if it is malformed or not signed by any of the keys.
func ParseToken(keys [][]byte, token string) (t Token, ok bool) {
	if len(token) > maxTokenLength {
		return t, false
	}
	b, err := tokenEncoding.DecodeString(token)
	if err != nil {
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
		if hmac.Equal(sign(key, b[:n]), b[n:]) {
			return t, true
		}
	}
	return Token{}, false
}

func sign(key, b []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(b)
	return h.Sum(nil)[:signatureSize]
}

//go:build linux

package main

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
)

// This file decides which reverse DNS name each simulated client has, because a defense may favor clients that look
// like mail servers. There are three classes:
//
//   - a mail server's name, such as mx1.sender1.example
//   - a generic name from an access provider, such as ip-192-0-2-7.customers.provider.example
//   - no name, because there is no PTR record or the query times out

const (
	// These are the shares of addresses that have a mail server's name in real logs.
	namedSenderPercent = 92 // half of the others are assumed to have a generic name
	namedBotPercent    = 15

	// These are assumed percentages of the bots that have no mail server's name. The rest have no PTR record.
	genericBotPercent = 35
	lameBotPercent    = 5
)

// A reverseName is what DNS has for an address. Every name is forward-confirmed.
type reverseName struct {
	host string // empty if there is no PTR record
	lame bool   // whether the PTR query gets no response
}

// isNamedSender reports whether the n-th legitimate client has a mail server's name. The clients of the submission port
// are users, and never have one.
func (f flood) isNamedSender(n int) bool {
	const step = 100 - namedSenderPercent // spreads the exceptions evenly
	return !f.isSubmission() && n*step%100 < namedSenderPercent
}

// senderName returns the name of the n-th legitimate client.
func (f flood) senderName(n int) reverseName {
	switch {
	case f.isNamedSender(n):
		labels := []string{"mail", "mx1", "smtp", "out3"}
		return reverseName{host: fmt.Sprintf("%s.sender%d.example", labels[n%len(labels)], n)}
	case n%2 == 0:
		return genericName(f.senderAddr(n))
	}
	return reverseName{}
}

// botName returns the name of a bot or a spoofed source. It depends only on the address.
func (f flood) botName(a netip.Addr) reverseName {
	// Three parts of the address's hash serve as independent random numbers.
	sum := sha256.Sum256(a.AsSlice())
	id := binary.BigEndian.Uint32(sum[0:])
	isNamed := int(binary.BigEndian.Uint32(sum[4:])%100) < f.NamedPercent
	percentile := binary.BigEndian.Uint32(sum[8:]) % 100

	switch {
	case isNamed && f.OneDomain:
		return reverseName{host: "mail." + letters(id) + ".botnet.example"}
	case isNamed:
		return reverseName{host: "mail." + letters(id) + ".example"}
	case percentile < genericBotPercent:
		return genericName(a)
	case percentile < genericBotPercent+lameBotPercent:
		return reverseName{lame: true}
	}
	return reverseName{}
}

// letters encodes id without digits, which could be mistaken for a part of an address.
func letters(id uint32) string {
	var b [7]byte
	for i := range b {
		b[i] = 'a' + byte(id%26)
		id /= 26
	}
	return string(b[:])
}

// genericName returns a name that an access provider has derived from the address.
func genericName(a netip.Addr) reverseName {
	label := strings.NewReplacer(".", "-", ":", "-").Replace(a.StringExpanded())
	return reverseName{host: "ip-" + label + ".customers.provider.example"}
}

package accounts

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// A Theft is the period in which somebody else had the password of an account. The thief's networks are those that the
// account first used in that period, on any node.
type Theft struct {
	Login       string    // in lower case
	From, Until time.Time // Until is by the clock of this node

	Owner   []netip.Prefix // networks that some node has seen the account use before From
	Shared  []netip.Prefix // clients in the thief's networks from which other users log in on some node
	Thieves []netip.Prefix // clients that some node has found in the thief's networks
}

// includes reports whether a Unix time is within the theft.
func (t *Theft) includes(at uint32) bool {
	return unixSeconds(t.From) <= at && at <= unixSeconds(t.Until)
}

// listsAsOwner reports whether Owner has the network of s.
func (t *Theft) listsAsOwner(s source) bool { return slices.Contains(t.Owner, s.networkPrefix()) }

// IsShared reports whether Shared has the client with address a.
func (t *Theft) IsShared(a netip.Addr) bool { return slices.Contains(t.Shared, sourceOf(a).prefix()) }

// Thefts is an index of a list of thefts. It is safe for concurrent use.
type Thefts struct {
	byLogin map[string][]*Theft
	thieves func() map[source]bool // built at its first use, because there may be half a million
}

// NewThefts returns the index of a list, or nil if it is empty. Its prefixes must not be changed afterwards.
func NewThefts(list []Theft) *Thefts {
	if len(list) == 0 {
		return nil
	}

	list = slices.Clone(list)
	index := &Thefts{
		byLogin: make(map[string][]*Theft, len(list)),
		thieves: sync.OnceValue(func() map[source]bool { return thievesOf(list) }),
	}
	for i := range list {
		theft := &list[i]
		index.byLogin[theft.Login] = append(index.byLogin[theft.Login], theft)
	}
	return index
}

// thievesOf returns the clients in the Thieves of any theft, except those that are in a network of its owner. A node
// may have listed such a client before it learned of that network.
func thievesOf(list []Theft) map[source]bool {
	thieves := map[source]bool{}
	isOwner := map[netip.Prefix]bool{}
	for _, theft := range list {
		clear(isOwner)
		for _, network := range theft.Owner {
			isOwner[network] = true
		}

		for _, client := range theft.Thieves {
			if s := sourceOf(client.Addr()); !isOwner[s.networkPrefix()] {
				thieves[s] = true
			}
		}
	}
	return thieves
}

// IsThief reports whether any theft lists the client with address a. A nil Thefts lists none.
func (t *Thefts) IsThief(a netip.Addr) bool { return t != nil && t.thieves()[sourceOf(a)] }

package replica

import (
	"net/netip"
	"slices"
	"time"
)

// This file shares how many users log in from each source, because an office may read its mail on one host and send it
// through another. The messages hold only addresses and numbers.
//
// A node sends the sources with new logins to all members once a second. It also asks each member for its complete
// list when they first meet and then every hour, which repairs any loss. Counts are never relayed.

const (
	usersInterval        = time.Second      // minimum time between two messages about new logins
	usersRequestTimeout  = 10 * time.Second // time after which a request for the complete list is repeated
	usersRefreshInterval = time.Hour
	maxUserCounts        = 50_000 // limit on the sources in one message, which then fits into MaxMessage
)

// These are the values of the first byte of a message of kindUsers.
const (
	usersNew      = 0
	usersComplete = 1 // the complete list, or a part of it if it needs several messages
	usersRequest  = 2
)

// A UserCount is the number of users who have recently logged in from a source.
type UserCount struct {
	Source netip.Addr // an IPv6 address represents its /64
	Users  uint8
}

// UserOptions connect a Node to the host's record of logins. Set all of the functions or none.
type UserOptions struct {
	// All returns the sources from which users log in to this host. It is called with the node's lock held.
	All func() []UserCount
	// Heard receives the counts of a peer. isNew is true if the users have just logged in.
	Heard func(list []UserCount, isNew bool)
	// Forget discards all counts of peers. It is called after a peer was suspended; the others then send theirs again.
	Forget func()
}

// userSync is a node's state for the exchange of user counts.
type userSync struct {
	unsent      map[netip.Addr]uint8
	lastSent    time.Time
	nextRequest map[string]time.Time // by member
	suspended   []string             // the suspended nodes at the last tick
}

// ShareUsers queues the count of a source with a new login for all members.
func (n *Node) ShareUsers(count UserCount) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.users.unsent) < maxUserCounts {
		n.users.unsent[count.Source] = count.Users
	}
}

// syncUsers sends the queued counts to the members, and asks one of them for its complete list if that is due.
func (n *Node) syncUsers(members memberList, now time.Time) {
	state := &n.users
	if n.opts.Users.All == nil {
		return
	}

	if len(state.unsent) > 0 && !isWithin(state.lastSent, usersInterval, now) {
		msg := append(appendHeader(nil, kindUsers), usersNew)
		for source, users := range state.unsent {
			msg = appendUserCount(msg, UserCount{source, users})
		}
		for _, member := range members {
			n.queueMessage(member, msg)
		}
		clear(state.unsent)
		state.lastSent = now
	}

	suspended := n.table.Suspended()
	if !slices.Equal(suspended, state.suspended) {
		if slices.ContainsFunc(suspended, func(name string) bool { return !slices.Contains(state.suspended, name) }) {
			n.queueCallback(n.opts.Users.Forget)
		}
		clear(state.nextRequest)
		state.suspended = suspended
	}

	for _, member := range members {
		isDue := hasReached(state.nextRequest[member], usersRefreshInterval, now)
		if isDue && !slices.Contains(suspended, member) {
			state.nextRequest[member] = now.Add(usersRequestTimeout)
			n.queueMessage(member, append(appendHeader(nil, kindUsers), usersRequest))
			return
		}
	}
}

func appendUserCount(b []byte, count UserCount) []byte {
	return append(appendSource(b, count.Source), count.Users)
}

// onUsers answers a peer's request, or queues its counts for UserOptions.Heard.
func (n *Node) onUsers(from string, r *reader, now time.Time) error {
	purpose := r.readUint8()
	var list []UserCount
	for len(r.buf) > 0 {
		source := r.readSource()
		list = append(list, UserCount{Source: source.Addr(), Users: r.readUint8()})
	}
	if r.failed || purpose > usersRequest {
		return errMalformed
	}

	switch {
	case n.opts.Users.All == nil:
	case purpose == usersRequest:
		n.sendAllUsers(from, now)
	case !slices.Contains(n.table.Suspended(), from):
		if purpose == usersComplete {
			n.users.nextRequest[from] = now.Add(usersRefreshInterval)
		}
		n.queueCallback(func() { n.opts.Users.Heard(list, purpose == usersNew) })
	}
	return nil
}

func (n *Node) sendAllUsers(to string, now time.Time) {
	if !n.admitReply(now) {
		return // the peer will repeat its request
	}

	// An empty list takes a message too, which tells the peer not to repeat its request.
	all := n.opts.Users.All()
	for first := 0; first == 0 || first < len(all); first += maxUserCounts {
		msg := append(appendHeader(nil, kindUsers), usersComplete)
		for _, count := range all[first:min(len(all), first+maxUserCounts)] {
			msg = appendUserCount(msg, count)
		}
		n.replyBytes += len(msg)
		n.queueMessage(to, msg)
	}
}

package door

import (
	"net"
	"net/netip"
	"time"
)

// Places is the former name of Limiter.
//
// Deprecated: Use Limiter.
type Places = Limiter

// Place is the former name of Slot.
//
// Deprecated: Use Slot.
type Place = Slot

// Caller is the former name of Client.
//
// Deprecated: Use Client.
type Caller = Client

// At is the former name of ClientAt.
//
// Deprecated: Use ClientAt.
func At(a netip.Addr) Client { return ClientAt(a) }

// User is the former name of PeerUID.
//
// Deprecated: Use PeerUID.
func User(c net.Conn) (uid uint32, known bool) { return PeerUID(c) }

// Enter is the former name of Acquire.
//
// Deprecated: Use Acquire.
func (l *Limiter) Enter(from Client, onEvict func()) *Slot { return l.Acquire(from, onEvict) }

// Taken is the former name of InUse.
//
// Deprecated: Use InUse.
func (l *Limiter) Taken() int { return l.InUse() }

// Asked is the former name of MarkRequestReceived.
//
// Deprecated: Use MarkRequestReceived.
func (s *Slot) Asked() { s.MarkRequestReceived() }

// Answered is the former name of MarkResponded.
//
// Deprecated: Use MarkResponded.
func (s *Slot) Answered() { s.MarkResponded() }

// Leave is the former name of Release.
//
// Deprecated: Use Release.
func (s *Slot) Leave() { s.Release() }

// Unread is the former name of WriteBlockedFor.
//
// Deprecated: Use WriteBlockedFor.
func (c *Conn) Unread() time.Duration { return c.WriteBlockedFor() }

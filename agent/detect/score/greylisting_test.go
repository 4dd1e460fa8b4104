package score

import (
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// deferMessage logs that a message of src with n recipients was deferred after DATA.
func (srv *server) deferMessage(n uint16) {
	srv.observe(maillog.Event{
		Kind:               maillog.Greylisted,
		HasVerifiedName:    true,
		OrigRecipient:      srv.newName(),
		DeferredRecipients: n,
	})
}

// greylistMailboxes logs that src was greylisted for n recipients that are known to exist.
func (srv *server) greylistMailboxes(n int) {
	for i := range n {
		srv.deliverToMailbox(nthAddr(i), 1+i)
		srv.observe(maillog.Event{Kind: maillog.Greylisted, OrigRecipient: addressAt(ownDomain, 1+i)})
	}
}

// These are the arguments of countOffsetMisses.
const (
	bounced  = true
	rejected = false
)

// countOffsetMisses makes src try n new unknown recipients, and returns how many of them were offset.
func (srv *server) countOffsetMisses(n int, isBounced bool) (offset int) {
	for range n {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: srv.newName(), Bounced: isBounced})
		if srv.last.Recipient == OffsetMiss {
			offset++
		}
	}
	return offset
}

func TestDeferredMessageOffsetsOnlyRejections(t *testing.T) {
	for _, tt := range []struct {
		name       string
		greylisted int
		isBounced  bool
		want       int
	}{
		{"rejections", 0, rejected, 20},
		{"bounces", 0, bounced, 0},
		{"rejections beside greylisted mailboxes", 3, rejected, 26},
		{"bounces beside greylisted mailboxes", 3, bounced, 6},
	} {
		srv := newServer()
		srv.greylistMailboxes(tt.greylisted)
		srv.deferMessage(10)
		srv.restart(t)

		wantEqual(t, "offset "+tt.name, srv.countOffsetMisses(30, tt.isBounced), tt.want)
	}
}

func TestFurtherDeferredMessagesOffsetNoBounces(t *testing.T) {
	srv := newServer()
	srv.greylistMailboxes(1)

	offset := 0
	for range 5 {
		srv.deferMessage(10)
		offset += srv.countOffsetMisses(1, bounced)
	}
	wantEqual(t, "offset bounces", offset, offsetsPerRecipient)
}

func TestRestartReturnsNoOffsetsThatBouncesHaveUsed(t *testing.T) {
	srv := newServer()
	srv.greylistMailboxes(10)
	srv.deferMessage(50)
	srv.countOffsetMisses(20, bounced)

	srv.restart(t)
	srv.wait(2 * day)
	wantEqual(t, "offsets two days later", srv.countOffsetMisses(30, bounced), 0)
}

func TestOffsetsThatOutlastTheDay(t *testing.T) {
	for _, tt := range []struct {
		name      string
		used      int // of the 20 offsets of greylisted mailboxes, and the 100 of a deferred message
		isBounced bool
		want      int // after their decay
	}{
		{"none used", 0, bounced, 16},
		{"half used for bounces", 10, bounced, 8},
		{"all used for bounces", 20, bounced, 0},
		{"rejections use those of the message", 20, rejected, 16},
	} {
		srv := newServer()
		srv.greylistMailboxes(10)
		srv.deferMessage(50)
		srv.countOffsetMisses(tt.used, tt.isBounced)

		srv.wait(2 * day)
		wantEqual(t, tt.name+": offsets two days later", srv.countOffsetMisses(30, tt.isBounced), tt.want)
	}
}

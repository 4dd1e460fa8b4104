package score

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A correspondent is a host to which three local users have sent mail on three different days. Its unknown recipients
// are probably former employees, so they add few points. In these tests, the host is src, the MX host of remoteDomain.

// staleRecipients is four times the number of unknown recipients that get an unknown client blocked.
const staleRecipients = 40

// sendUnauthenticated simulates a message to src that was sent without a login, as webmail does.
func (srv *server) sendUnauthenticated(sender uint64) {
	srv.observe(maillog.Event{Kind: maillog.OutboundDelivery, User: sender, OrigRecipient: addressAt(remoteDomain, 1)})
}

// wantBlocksForStaleRecipients lets src send to unknown recipients on the next day, and checks the number of blocks. It
// does so on srv, and on a copy that was restored from the state file.
func wantBlocksForStaleRecipients(t *testing.T, srv *server, want int) {
	t.Helper()
	srv.wait(day)

	store := newMemStore()
	store.save(srv.Scorer)
	restarted := newServer()
	restarted.Scorer = store.load(t, restarted.cfg)
	restarted.now = srv.now

	srv.emit(maillog.UnknownRecipient, staleRecipients, time.Second)
	srv.wantBlocks(t, "without a restart", want)

	restarted.emit(maillog.UnknownRecipient, staleRecipients, time.Second)
	restarted.wantBlocks(t, "after a restart", want)
}

func TestHostThatLocalUsersMailIsNotBlockedForStaleRecipients(t *testing.T) {
	t.Run("users who log in", func(t *testing.T) {
		srv := newServer()
		for user := range 3 {
			srv.sendOutbound(user)
			srv.wait(day)
		}

		wantBlocksForStaleRecipients(t, srv, 0)
	})

	t.Run("webmail users with a local mailbox", func(t *testing.T) {
		srv := newServer()
		for _, mailbox := range []int{1, 2, 3} {
			srv.deliverToMailbox(trustedAddr, mailbox) // shows that the mailbox is local
			srv.sendUnauthenticated(addressAt(ownDomain, mailbox))
			srv.wait(day)
		}

		wantBlocksForStaleRecipients(t, srv, 0)
	})
}

func TestHostThatIsNoCorrespondentIsBlockedForStaleRecipients(t *testing.T) {
	t.Run("no outbound mail", func(t *testing.T) {
		wantBlocksForStaleRecipients(t, newServer(), 1)
	})

	t.Run("three users on one day", func(t *testing.T) {
		srv := newServer()
		for user := range 3 {
			srv.sendOutbound(user)
			srv.wait(time.Hour)
		}

		wantBlocksForStaleRecipients(t, srv, 1)
	})

	t.Run("one user on ten days", func(t *testing.T) {
		const user = 1
		srv := newServer()
		for range 10 {
			srv.sendOutbound(user)
			srv.wait(day)
		}

		wantBlocksForStaleRecipients(t, srv, 1)
	})

	t.Run("senders without a local mailbox", func(t *testing.T) {
		srv := newServer()
		for sender := range 5 {
			srv.sendUnauthenticated(addressAt(senderDomain, sender))
			srv.wait(day)
		}

		wantBlocksForStaleRecipients(t, srv, 1)
	})

	// An attacker can provoke replies, so they must not count.
	t.Run("replies to its own messages", func(t *testing.T) {
		srv := newServer()
		for user := range 5 {
			srv.observe(maillog.Event{Kind: maillog.Delivered, User: domainHash(remoteDomain)})
			srv.wait(time.Minute)
			srv.sendOutbound(user)
			srv.wait(day)
		}

		wantBlocksForStaleRecipients(t, srv, 1)
	})
}

// One message does not restore the status of a correspondent that has had no mail for two months.
func TestCorrespondentExpires(t *testing.T) {
	srv := newServer()
	for user := range 3 {
		srv.sendOutbound(user)
		srv.wait(day)
	}

	const anotherUser = 9
	srv.wait(60 * day)
	srv.deliverToMailbox(trustedAddr, 1)
	srv.sendOutbound(anotherUser)

	wantBlocksForStaleRecipients(t, srv, 1)
}

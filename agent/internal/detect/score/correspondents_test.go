package score

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestHostThatLocalUsersMailIsNotBlockedForStaleRecipients checks that a host to which three local users wrote on three
// days may send to many unknown recipients, and that a host cannot gain this status by its own actions.
func TestHostThatLocalUsersMailIsNotBlockedForStaleRecipients(t *testing.T) {
	for name, tt := range map[string]struct {
		before func(srv *server)
		exempt bool
	}{
		"three people, three days": {func(srv *server) { srv.repeat(3, day, srv.sendOutbound) }, true},
		"people with a mailbox here, over webmail": {func(srv *server) {
			srv.repeat(3, day, func(i int) {
				srv.deliver(trustedAddr, 50+i)
				srv.observe(maillog.Event{
					Kind:          maillog.OutboundDelivery,
					User:          addressAt(ownDomain, 50+i),
					OrigRecipient: addressAt(700, 1),
				})
			})
		}, true},
		"nobody":                  {func(*server) {}, false},
		"three people in one day": {func(srv *server) { srv.repeat(3, time.Hour, srv.sendOutbound) }, false},
		"one account, every day": {func(srv *server) {
			srv.repeat(10, day, func(int) { srv.sendOutbound(1) })
		}, false},
		"senders without a mailbox": {func(srv *server) {
			srv.repeat(5, day, func(i int) {
				srv.observe(maillog.Event{
					Kind:          maillog.OutboundDelivery,
					User:          addressAt(800, i),
					OrigRecipient: addressAt(700, 1),
				})
			})
		}, false},
		"answers to what it sends": {func(srv *server) {
			srv.repeat(5, day, func(i int) {
				srv.observe(maillog.Event{Kind: maillog.Delivered, User: uint64(uint32(addressAt(700, 1)))})
				srv.wait(time.Minute)
				srv.sendOutbound(i)
			})
		}, false},
		"long ago": {func(srv *server) {
			srv.repeat(3, day, srv.sendOutbound)
			srv.wait(60 * day)
			srv.deliver(trustedAddr, 1)
			srv.sendOutbound(9)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			srv := newServer()
			tt.before(srv)

			restored := newServer()
			m := newMemStore()
			m.save(srv.Scorer)
			restored.Scorer = m.load(t, restored.cfg)

			for _, srv := range []*server{srv, restored} { // check the original and the restored scorer
				srv.now = t0.Add(70 * day)
				if tt.exempt {
					srv.now = t0.Add(4 * day)
				}

				srv.emit(maillog.UnknownRecipient, 40, time.Second)
				if exempt := len(srv.blocks) == 0; exempt != tt.exempt {
					t.Errorf("the host stays unblocked: %t, want %t; evidence: %s", exempt, tt.exempt, srv.explain())
				}
			}
		})
	}
}

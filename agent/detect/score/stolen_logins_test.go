package score

import (
	"net/netip"
	"testing"
)

func TestRemovedKeyStaysRemovedAfterRestart(t *testing.T) {
	const keys = 1000 // they fill several records
	srv := newServer()
	store := newMemStore()
	restart := func() {
		store.save(srv.Scorer)
		srv.Scorer = store.load(t, srv.cfg)
	}

	first := unixSeconds(t0)
	second := first + recentPeriodSeconds
	for i := range keys {
		srv.site.logins.add(nameKey(nameHash(i)), first)
	}
	restart()

	// The state file has a renewed key under both periods.
	srv.site.logins.add(nameKey(nameHash(0)), second)
	restart()
	srv.site.logins.remove(nameKey(nameHash(0)))
	restart()

	for i := range keys {
		if got, want := srv.site.logins.has(nameKey(nameHash(i)), second), i > 0; got != want {
			t.Fatalf("has(name %d) = %t, want %t", i, got, want)
		}
	}
}

func TestNetworkOfThiefIsProtectedOnlyByOthers(t *testing.T) {
	thief := netip.MustParseAddr("198.51.100.66")
	for name, tt := range map[string]struct {
		prepare     func(*server)
		isProtected bool
	}{
		"nobody else":         {func(*server) {}, false},
		"a user":              {func(srv *server) { srv.logInFrom(thief.Next(), 2) }, true},
		"a sender":            {func(srv *server) { srv.deliverToMailbox(thief.Next(), 2) }, true},
		"mail from the thief": {func(srv *server) { srv.deliverToMailbox(thief, 2) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			srv := newServer()
			srv.logInFrom(thief, 1)
			tt.prepare(srv)

			srv.RevokeLogins(thief)
			srv.ReviewNetworks([]netip.Addr{thief}, srv.now)

			network := srv.keys.parentNets(srv.keys.sourceKey(thief))[0]
			isProtected := srv.site.legitimateNetworks.has(network.key(), unixSeconds(srv.now))
			wantEqual(t, "the network is protected", isProtected, tt.isProtected)
		})
	}
}

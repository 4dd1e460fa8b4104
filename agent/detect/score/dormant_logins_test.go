package score

import (
	"testing"
	"time"
)

// newOffice returns a server to which the given number of users have logged in from src on each of some days.
func newOffice(users, days int) *server {
	srv := newServer()
	srv.repeat(days, day, func(int) {
		srv.repeat(users, time.Second, func(i int) { srv.logInAs(1 + i) })
	})
	return srv
}

const dormantName = 100

func TestRapidRetriesOfDormantNames(t *testing.T) {
	for _, tt := range []struct {
		name               string
		users, days, names int
		wantBlocks         int
	}{
		{"one user for a week", 1, 7, 1, 0},
		{"four users for two days", 4, 2, 1, 0},
		{"four devices", 3, 7, maxDevicesPerSource, 0},
		{"more names than devices", 3, 7, maxDevicesPerSource + 1, 1},
		{"a single login", 1, 1, 1, 1},
		{"no login", 0, 0, 1, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newOffice(tt.users, tt.days)
			for name := range tt.names {
				srv.repeat(200, time.Second, func(int) { srv.failLoginAs(dormantName + name) })
				srv.restart(t)
			}

			srv.wantBlocks(t, "after the retries", tt.wantBlocks)
			wantEqual(t, "the last failure is excused", srv.last.Login == RapidDormantLogin, tt.wantBlocks == 0)
		})
	}
}

func TestNameIsDormantOnlyWeeksAfterItsLastLogin(t *testing.T) {
	for days, wantBlocks := range map[int]int{7: 1, 30: 0} {
		srv := newServer()
		srv.logInFrom(nthAddr(1), dormantName)
		srv.repeat(days, day, func(int) { srv.logInAs(1) })

		srv.repeat(200, time.Second, func(int) { srv.failLoginAs(dormantName) })
		srv.wantBlocks(t, "after the retries", wantBlocks)
	}
}

func TestRetriesOfAccountOnPeerCount(t *testing.T) {
	srv := newOffice(3, 7)
	srv.repeat(maxRunLen+2, time.Second, func(int) { srv.failLoginAs(dormantName) })

	srv.enforceIf(srv.ObservePeerAccount(src, nameHash(dormantName), 1, srv.now))
	srv.wantBlocks(t, "after one rapid retry", 0)

	srv.restart(t)
	srv.repeat(200, time.Second, func(int) { srv.failLoginAs(dormantName) })
	srv.wantBlocks(t, "after further retries", 1)
}

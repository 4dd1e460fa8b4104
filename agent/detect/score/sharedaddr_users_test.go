package score

import (
	"encoding/binary"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// logInWithDomain simulates a login from src under a name with a domain.
func (srv *server) logInWithDomain(user, domain int) {
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, User: nameHash(1000*domain + user), ShortUser: nameHash(user)})
}

func (srv *server) wantUsers(t *testing.T, when string, want int) {
	t.Helper()
	wantEqual(t, "users "+when, srv.LocalUsers(src, srv.now), want)
}

func TestUsersAreCountedExactly(t *testing.T) {
	srv := newServer()
	for user := 1; user <= 2*maxUsersPerAddr; user++ {
		srv.logInAs(user)
		srv.logInAs(user)
		srv.wantUsers(t, "after a new user", min(user, maxUsersPerAddr))
	}

	srv.restart(t)
	srv.wantUsers(t, "after a restart", maxUsersPerAddr)
	srv.ForgetName(nameHash(1))
	srv.wantUsers(t, "after one is forgotten", maxUsersPerAddr-1)

	srv.wait(6 * day)
	srv.wantUsers(t, "after six days", 0)
	srv.logInAs(1)
	srv.wantUsers(t, "after a later login", 1)
}

func TestAccountCountsOnceWithAndWithoutDomain(t *testing.T) {
	srv := newServer()
	srv.logInAs(1)
	srv.logInWithDomain(1, 1)
	srv.logInAs(1)
	srv.wantUsers(t, "with the short name first", 1)

	srv.logInWithDomain(2, 1)
	srv.logInAs(2)
	srv.wantUsers(t, "with the full name first", 2)

	srv.logInWithDomain(1, 2)
	srv.wantUsers(t, "with the same name in another domain", 3)
}

func TestStoredUserBitmapsLoadAndExpire(t *testing.T) {
	srv := newServer()
	var bitmaps [1 + numDistinctSets][2]sketch.Hashes64
	bitmaps[0][currentPeriod].Add(nameHash(1))
	bitmaps[0][currentPeriod].Add(nameHash(2))
	bitmaps[0][previousPeriod].Add(nameHash(3))
	bitmaps[1+distinctSenders][currentPeriod].Add(nameHash(senderDomain))

	val := binary.LittleEndian.AppendUint32([]byte{1}, uint32(t0.Unix()/sharedPeriodSeconds))
	val, _ = binary.Append(val, binary.LittleEndian, &bitmaps) // it cannot fail
	k := srv.keys.sourceKey(src)
	if err := srv.LoadSecondary(srv.site.sharedAddrs.storeKey(k), val); err != nil {
		t.Fatalf("LoadSecondary: %v", err)
	}
	srv.wantUsers(t, "after the upgrade", 3)
	wantEqual(t, "senders", srv.site.sharedAddrs.get(k).countDistinct(distinctSenders), 1)

	srv.logInAs(1)
	srv.logInAs(4)
	srv.restart(t)
	srv.wantUsers(t, "after an old and a new user", 4)

	srv.wait(sharedPeriodHours * day / 24)
	srv.wantUsers(t, "in the next period", 3)
	srv.wait(sharedPeriodHours * day / 24)
	srv.wantUsers(t, "after two periods", 0)
}

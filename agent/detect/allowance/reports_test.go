package allowance

import "testing"

func TestWhatThePeersAreTold(t *testing.T) {
	type updates = []LocalUpdate
	hits := func(n int16) LocalUpdate { return LocalUpdate{Update: Update{Hits: n}} }
	batch := hits(hitsPerUpdate)
	miss := LocalUpdate{Update: Update{Recipient: 7, Misses: 1}}
	repeat := LocalUpdate{Update: miss.Update, IsRepeat: true}
	deferral := LocalUpdate{Update: Update{Recipient: 7, Misses: 1, IsDeferred: true}}
	named := LocalUpdate{Update: Update{Traits: VerifiedName}}
	old := LocalUpdate{Update: Update{Hits: 30, Misses: 10}, IsOld: true}
	var nothing Update

	for name, tt := range map[string]struct {
		updates updates
		want    Update // for the last of them
	}{
		"miss":                       {updates{miss}, miss.Update},
		"repeat":                     {updates{miss, repeat}, miss.Update},
		"repeat of an unshared miss": {updates{repeat}, Update{Recipient: 7}},
		"retry of a deferral":        {updates{deferral, deferral}, nothing},
		"new trait":                  {updates{named}, named.Update},
		"known trait":                {updates{named, named}, nothing},
		"miss of a server":           {updates{named, miss}, Update{Recipient: 7, Misses: 1, Traits: VerifiedName}},
		"hit after a miss":           {updates{miss, hits(1)}, Update{Hits: 1}},
		"hit of a good sender":       {updates{hits(500), hits(1)}, nothing},
		"batch of its hits":          {updates{hits(500), hits(1), batch}, Update{Hits: 1 + hitsPerUpdate}},
		"batch of revoked hits":      {updates{hits(500), hits(-hitsPerUpdate)}, Update{Hits: -hitsPerUpdate}},
		"old lines":                  {updates{old}, nothing},
		"miss after old lines":       {updates{old, miss}, Update{Recipient: 7, Misses: 1, Hits: 20}},
	} {
		table := newTable()
		var got Update
		var isSent bool
		for _, u := range tt.updates {
			got, isSent = table.Record(client, u, t0)
		}

		if wantSent := tt.want != nothing; got != tt.want || isSent != wantSent {
			t.Errorf("%s: Record = %+v, %t, want %+v, %t", name, got, isSent, tt.want, wantSent)
		}
	}
}

func TestRepeatThatCostsInFullIsChargedOnThePeers(t *testing.T) {
	table, peer := newTable(), newTable()
	table.missEach(2, 2*PerDay)

	report, _ := table.Record(client, LocalUpdate{Update: Update{Recipient: 1, Misses: 1}, IsRepeat: true}, t0)
	peer.Merge(client, report, t0)
	wantUsed(t, peer, 0, 1)
}

package accounts

import (
	"cmp"
	"slices"
)

// maxClientsPerNetwork limits the clients of a failingNetwork whose failures are counted separately.
const maxClientsPerNetwork = 4

// A failingClient is one client's share of the failures of a failingNetwork.
type failingClient struct {
	Source      source `json:"source"`
	LastFailure uint32 `json:"last"`
	Count       uint32 `json:"times"`
}

// clients returns the failures of the network by client.
func (f *failingNetwork) clients() []failingClient {
	if len(f.Clients) == 0 {
		return []failingClient{{Source: f.Source, LastFailure: f.LastFailure, Count: f.Count}}
	}
	return f.Clients
}

// recentClient returns the failures of s, and reports whether it has failed within failureMemory.
func (f *failingNetwork) recentClient(s source, now uint32) (failingClient, bool) {
	for _, client := range f.clients() {
		if client.Source == s {
			return client, isRecent(client.LastFailure, now, failureMemory)
		}
	}
	return failingClient{}, false
}

// countForClient attributes n failures to s. It must be called before they are added to the network. If the list is
// full, s replaces the client with the fewest failures.
func (f *failingNetwork) countForClient(s source, n int, at uint32) {
	if len(f.Clients) == 0 && (f.Count == 0 || f.Source == s) {
		return // s is the only client
	}

	f.Clients = f.clients()
	i := slices.IndexFunc(f.Clients, func(c failingClient) bool { return c.Source == s })
	if i < 0 {
		slices.SortStableFunc(f.Clients, func(a, b failingClient) int { return cmp.Compare(b.Count, a.Count) })
		i = min(len(f.Clients), maxClientsPerNetwork-1)
		f.Clients = append(f.Clients[:i], failingClient{Source: s})
	}

	client := &f.Clients[i]
	client.Count += uint32(n)
	client.LastFailure = max(client.LastFailure, at)
}

// expireFailingClients removes the clients whose last failure has expired, and reports whether there were any.
func (a *account) expireFailingClients(isExpired func(uint32) bool) (changed bool) {
	for i := range a.FailingNetworks {
		f := &a.FailingNetworks[i]
		before := len(f.Clients)
		f.Clients = slices.DeleteFunc(f.Clients, func(c failingClient) bool { return isExpired(c.LastFailure) })
		changed = changed || len(f.Clients) < before
	}
	return changed
}

package offline

// Node returns the name of this host, which is the Origin of its entries.
func (a *Agent) Node() string { return a.node }

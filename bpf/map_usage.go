package bpf

// A Fill describes the usage of one block table in the kernel.
type Fill struct {
	Table string // map name: exact_v4, exact_v6, cidr_v4 or cidr_v6
	// Entries and Capacity are the table's current number of entries and its size. An exact-match table grows when it
	// is full, but a CIDR table does not.
	Entries, Capacity int
}

func (t *blockTables) usage() []Fill {
	cidr := func(name string, v4 bool) Fill {
		return Fill{name, t.cidrs.count(v4), int(t.gen.maps[name].MaxEntries())}
	}
	return []Fill{
		{shieldMapExactV4, t.gen.v4.entryCount, t.gen.v4.capacity()},
		{shieldMapExactV6, t.gen.v6.entryCount, t.gen.v6.capacity()},
		cidr(shieldMapCidrV4, true),
		cidr(shieldMapCidrV6, false),
	}
}

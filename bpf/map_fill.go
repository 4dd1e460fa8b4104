package bpf

// A Fill is how full a table of the kernel is.
type Fill struct {
	Table             string // exact_v4, exact_v6, cidr_v4, cidr_v6
	Entries, Capacity int    // an exact table grows when it is full, a CIDR table does not
}

func (t *tables) fills() []Fill {
	cidr := func(name string, v4 bool) Fill {
		return Fill{name, t.cidrs.count(v4), int(t.gen.maps[name].MaxEntries())}
	}
	return []Fill{
		{shieldMapExactV4, t.gen.v4.used, t.gen.v4.capacity()},
		{shieldMapExactV6, t.gen.v6.used, t.gen.v6.capacity()},
		cidr(shieldMapCidrV4, true),
		cidr(shieldMapCidrV6, false),
	}
}

package bpf

// A Fill describes the usage of one block table in the kernel.
type Fill struct {
	Table string // map name: exact_v4, exact_v6, cidr_v4 or cidr_v6
	// Entries and Capacity are the table's current number of entries and its size. An exact-match table grows when it
	// is full, but a CIDR table does not.
	Entries, Capacity int
}

// Fills returns the number of entries and the capacity of each block table. Expired entries count until they are
// removed.
func (s *Shield) Fills() (fills []Fill, err error) {
	err = s.withTables(func(t *blockTables) error {
		for family, table := range t.gen.exact {
			fills = append(fills, Fill{families[family].exactMap, table.entryCount, table.capacity()})
		}
		for family, count := range t.cidrs.counts {
			name := families[family].cidrMap
			fills = append(fills, Fill{name, count, int(t.gen.maps[name].MaxEntries())})
		}
		return nil
	})
	return fills, err
}

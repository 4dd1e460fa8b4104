//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// A filter is one row of the results.
type filter struct {
	name    string
	install func(*site, context.Context) error
}

// maxChainRules limits the iptables chain, which is searched linearly.
const maxChainRules = 1000

// filters returns the filters for a number of blocked addresses.
func filters(sources int) []filter {
	list := []filter{
		{"mxshield", agentSetup{path: agentPath}.install},
		{"mxshield, control", agentSetup{path: agentPath}.install},
		{"mxshield, closing sessions", agentSetup{path: agentPath, isAttacked: true}.install},
		{"mxshield, daily trial", agentSetup{path: agentPath, hasTrial: true}.install},
		{"mxshield, both", agentSetup{path: agentPath, isAttacked: true, hasTrial: true}.install},
		{"mxshield at tc", agentSetup{path: agentPath, isAtTC: true}.install},
		{"xdp-filter", (*site).installXDPFilter},
		{"nftables set", (*site).installNftables},
		{"ipset", (*site).installIPSet},
	}
	if sources <= maxChainRules {
		list = append(list, filter{"fail2ban's iptables chain", (*site).installChain})
	}
	list = append(list, filter{"drop everything", (*site).installDropAll})

	for path := range strings.FieldsFuncSeq(*otherAgents, func(r rune) bool { return r == ',' }) {
		list = append(list,
			filter{path, agentSetup{path: path}.install},
			filter{path + ", closing sessions", agentSetup{path: path, isAttacked: true}.install})
	}
	return list
}

// formatSources applies the format to each blocked address.
func (s *site) formatSources(format string) string {
	var text strings.Builder
	for i := range s.sources {
		fmt.Fprintf(&text, format, floodSource(i))
	}
	return text.String()
}

// runTool runs one of the distribution's firewall tools on the mail host.
func (s *site) runTool(ctx context.Context, input, name string, args ...string) error {
	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindFilters, nil)
	if err != nil {
		return err
	}

	cmd := s.mx.Command("chroot", slices.Concat([]string{root, "/usr/sbin/" + name}, args)...)
	cmd.Stdin = strings.NewReader(input)
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %.300s", name, err, output)
	}
	return nil
}

// installNftables uses the ingress hook, which is the earliest one of nftables.
func (s *site) installNftables(ctx context.Context) error {
	const rules = `table netdev bench {
	set blocked { type ipv4_addr; size %d; elements = { %s } }
	chain in { type filter hook ingress device %q priority 0; tcp dport 25 ip saddr @blocked drop; }
}
`
	return s.runTool(ctx, fmt.Sprintf(rules, 2*s.sources, s.formatSources("%s,"), s.nic.Name), "nft", "-f", "-")
}

// installIPSet uses the raw table, which is the earliest one of iptables.
func (s *site) installIPSet(ctx context.Context) error {
	create := fmt.Sprintf("create blocked hash:ip maxelem %d\n", maxSources)
	if err := s.runTool(ctx, create+s.formatSources("add blocked %s\n"), "ipset", "restore"); err != nil {
		return err
	}

	const rules = `*raw
-A PREROUTING -p tcp --dport 25 -m set --match-set blocked src -j DROP
COMMIT
`
	return s.runTool(ctx, rules, "iptables-nft-restore")
}

// installChain creates the rules that fail2ban's action iptables-multiport does. Its first rule matches the flood from
// one source, which is the best case.
func (s *site) installChain(ctx context.Context) error {
	const rules = `*filter
:f2b-postfix - [0:0]
-A INPUT -p tcp -m multiport --dports 25,465,587 -j f2b-postfix
%s-A f2b-postfix -j RETURN
COMMIT
`
	bans := s.formatSources("-A f2b-postfix -s %s -j REJECT --reject-with icmp-port-unreachable\n")
	return s.runTool(ctx, fmt.Sprintf(rules, bans), "iptables-nft-restore")
}

// installXDPFilter loads the variant of xdp-filter that matches addresses and passes by default. The tool itself would
// run it behind libxdp's dispatcher, which costs slightly more, and limit it to 10,000 addresses.
func (s *site) installXDPFilter(ctx context.Context) error {
	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindFilters, nil)
	if err != nil {
		return err
	}
	objects, _ := filepath.Glob(filepath.Join(root, "usr/lib/*/bpf/xdpfilt_alw_ip.o"))
	if len(objects) == 0 {
		return errors.New("the package xdp-tools has no xdpfilt_alw_ip.o")
	}
	spec, err := ebpf.LoadCollectionSpec(objects[0])
	if err != nil {
		return err
	}

	for _, m := range spec.Maps {
		m.Pinning = ebpf.PinNone
	}
	spec.Programs["xdpfilt_alw_ip"].Flags = unix.BPF_F_XDP_HAS_FRAGS // see xdpSpec
	const flagSource = 1                                             // MAP_FLAG_SRC in xdp-filter
	value := slices.Repeat([]uint64{flagSource}, ebpf.MustPossibleCPU())
	table := spec.Maps["filter_ipv4"]
	table.MaxEntries = max(table.MaxEntries, uint32(s.sources))
	for i := range s.sources {
		table.Contents = append(table.Contents, ebpf.MapKV{Key: floodSource(i).As4(), Value: value})
	}

	var loaded struct {
		Program *ebpf.Program `ebpf:"xdpfilt_alw_ip"`
	}
	if err := spec.LoadAndAssign(&loaded, nil); err != nil {
		return err
	}
	defer loaded.Program.Close()
	return s.attachXDP(s.mx, s.nic, loaded.Program)
}

// installDropAll shows the upper limit for any filter.
func (s *site) installDropAll(context.Context) error {
	program, err := ebpf.NewProgram(xdpSpec(asm.Instructions{asm.Mov.Imm(asm.R0, xdpDrop), asm.Return()}))
	if err != nil {
		return err
	}
	defer program.Close()

	s.dropsAll = true
	return s.attachXDP(s.mx, s.nic, program)
}

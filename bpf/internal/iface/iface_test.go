package iface

import (
	"fmt"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// linkSpec describes a link. The parent and the master are indexes of other links.
type linkSpec struct {
	kind                  string // empty for a physical device
	name                  string
	index, parent, master int
}

// fakeLink returns a link as netlink would list it, so that the tests need no drivers.
func fakeLink(spec linkSpec) netlink.Link {
	a := netlink.NewLinkAttrs()
	a.Name = spec.name
	a.Index = spec.index
	a.ParentIndex = spec.parent
	a.MasterIndex = spec.master

	switch spec.kind {
	case "vlan":
		return &netlink.Vlan{LinkAttrs: a}
	case "bond":
		return netlink.NewLinkBond(a)
	case "bridge":
		return &netlink.Bridge{LinkAttrs: a}
	case "veth":
		return &netlink.Veth{LinkAttrs: a}
	case "macvlan":
		return &netlink.Macvlan{LinkAttrs: a}
	case "team":
		return &netlink.GenericLink{LinkAttrs: a, LinkType: "team"}
	}
	return &netlink.Device{LinkAttrs: a}
}

// The program may be attached to a VLAN's parent only if the parent carries no traffic for other hosts.
func TestVLANParentSelection(t *testing.T) {
	eth0 := fakeLink(linkSpec{name: "eth0", index: 2})
	v100 := fakeLink(linkSpec{kind: "vlan", name: "eth0.100", index: 3, parent: 2})
	foreignVLAN := fakeLink(linkSpec{kind: "vlan", name: "eth9.1", index: 20, parent: 2})
	foreignVLAN.Attrs().NetNsID = 1
	doubleTagged := fakeLink(linkSpec{kind: "vlan", name: "eth0.100.5", index: 6, parent: 3})
	tripleTagged := fakeLink(linkSpec{kind: "vlan", name: "eth0.100.5.7", index: 7, parent: 6})
	v200 := fakeLink(linkSpec{kind: "vlan", name: "eth0.200", index: 4, parent: 2})
	macvlan := fakeLink(linkSpec{kind: "macvlan", name: "mv0", index: 5, parent: 2})
	veth := fakeLink(linkSpec{kind: "veth", name: "veth0", index: 5, parent: 2})

	bridge := fakeLink(linkSpec{kind: "bridge", name: "br0", index: 9})
	bridgedEth0 := fakeLink(linkSpec{name: "eth0", index: 2, master: 9})
	bridgedV100 := fakeLink(linkSpec{kind: "vlan", name: "eth0.100", index: 3, parent: 2, master: 9})
	bridgedV200 := fakeLink(linkSpec{kind: "vlan", name: "eth0.200", index: 4, parent: 2, master: 9})

	bond := fakeLink(linkSpec{kind: "bond", name: "bond0", index: 2})
	bondPort := fakeLink(linkSpec{name: "eth0", index: 8, master: 2})

	for _, tt := range []struct {
		name  string
		links List
		dev   netlink.Link
		want  string
	}{
		{"a VLAN", List{eth0, v100}, v100, "eth0"},
		{"no VLAN", List{eth0, v100}, eth0, ""},
		{"two VLANs", List{eth0, v100, v200}, v100, "eth0"},
		{"the other VLAN is a bridge port", List{eth0, v100, bridgedV200, bridge}, v100, ""},
		{"this VLAN is a bridge port", List{eth0, bridgedV100}, bridgedV100, ""},
		{"the parent is a bridge port", List{bridgedEth0, v100}, v100, ""},
		{"a container on the parent", List{eth0, v100, macvlan}, v100, ""},
		{"a veth whose peer has that index", List{eth0, v100, veth}, v100, "eth0"},
		{"two tags", List{eth0, v100, doubleTagged}, doubleTagged, "eth0"},
		{"three tags", List{eth0, v100, doubleTagged, tripleTagged}, tripleTagged, ""},
		{"on a bond", List{bond, bondPort, v100}, v100, "bond0"},
		{"the parent is in another namespace", List{foreignVLAN}, foreignVLAN, ""},
	} {
		got := ""
		if parent := tt.links.VLANParent(tt.dev); parent != nil {
			got = parent.Attrs().Name
		}
		if got != tt.want {
			t.Errorf("%s: VLANParent(%s) = %q, want %q", tt.name, tt.dev.Attrs().Name, got, tt.want)
		}
	}
}

func TestGlobSkipsPortsOfMatchedBond(t *testing.T) {
	for _, kind := range []string{"bond", "team"} {
		links := List{
			fakeLink(linkSpec{kind: kind, name: "bond0", index: 10}),
			fakeLink(linkSpec{name: "eth0", index: 2, master: 10}),
			fakeLink(linkSpec{name: "eth1", index: 3, master: 10}),
			fakeLink(linkSpec{name: "eth2", index: 4}),
			fakeLink(linkSpec{kind: "bridge", name: "br0", index: 11}),
			fakeLink(linkSpec{name: "eth3", index: 5, master: 11}),
		}

		for specs, want := range map[string]string{
			"*":             "[bond0 br0 eth2 eth3]", // bridge ports are not excluded
			"eth*":          "[eth0 eth1 eth2 eth3]",
			"bond0":         "[bond0]",
			"eth0 bond0":    "[bond0 eth0]",
			"bond* eth[01]": "[bond0]",
			"eth2 wan*":     "[eth2]",
		} {
			got, auto, errs := links.Select(strings.Fields(specs), nil)
			if len(errs) > 0 {
				t.Errorf("%s: Select(%s): %v", kind, specs, errs)
			}
			if fmt.Sprint(got) != want || len(auto) > 0 {
				t.Errorf("%s: Select(%s) = %v, automatic %v; want %s, none automatic", kind, specs, got, auto, want)
			}
		}

		if _, _, errs := links.Select([]string{"wan*", "ppp?"}, nil); len(errs) == 0 {
			t.Error("Select succeeded although no glob matched, want an error")
		}
	}
}

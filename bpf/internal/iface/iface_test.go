package iface

import (
	"fmt"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
)

// fakeLink returns a link as netlink would list it, so that the tests need no drivers.
func fakeLink(kind, name string, index, parent, master int) netlink.Link {
	a := netlink.NewLinkAttrs()
	a.Name = name
	a.Index = index
	a.ParentIndex = parent
	a.MasterIndex = master

	switch kind {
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

func TestVLANParentSelection(t *testing.T) {
	eth0 := fakeLink("", "eth0", 2, 0, 0)
	v100 := fakeLink("vlan", "eth0.100", 3, 2, 0)
	foreignVLAN := fakeLink("vlan", "eth9.1", 20, 2, 0)
	foreignVLAN.Attrs().NetNsID = 1
	doubleTagged := fakeLink("vlan", "eth0.100.5", 6, 3, 0)
	tripleTagged := fakeLink("vlan", "eth0.100.5.7", 7, 6, 0)
	v200 := fakeLink("vlan", "eth0.200", 4, 2, 0)
	macvlan := fakeLink("macvlan", "mv0", 5, 2, 0)
	veth := fakeLink("veth", "veth0", 5, 2, 0)

	bridge := fakeLink("bridge", "br0", 9, 0, 0)
	bridgedEth0 := fakeLink("", "eth0", 2, 0, 9)
	bridgedV100 := fakeLink("vlan", "eth0.100", 3, 2, 9)
	bridgedV200 := fakeLink("vlan", "eth0.200", 4, 2, 9)

	bond := fakeLink("bond", "bond0", 2, 0, 0)
	bondPort := fakeLink("", "eth0", 8, 0, 2)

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
			fakeLink(kind, "bond0", 10, 0, 0), fakeLink("", "eth0", 2, 0, 10), fakeLink("", "eth1", 3, 0, 10),
			fakeLink("", "eth2", 4, 0, 0),
			fakeLink("bridge", "br0", 11, 0, 0), fakeLink("", "eth3", 5, 0, 11),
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

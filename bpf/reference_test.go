package bpf

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

// testedDrivers lists the drivers that the tests and make kernels run.
var testedDrivers = []string{"bonding", "igb", "tun", "veth", "virtio_net", "vmxnet3"}

func TestReferenceDrivers(t *testing.T) {
	restoreVethDrawback(t)
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(drivers)) {
		d := drivers[name]
		mode := "native"
		switch {
		case d.fixedIn != nil:
			mode = fmt.Sprintf("native from Linux %s; before, %s", d.fixedIn, d.drawback)
		case d.drawback != "":
			mode = "tc, because " + d.drawback
		}
		var requires []string
		switch {
		case d.jumboIn != nil:
			requires = append(requires, fmt.Sprintf("MTU up to %d before Linux %s.", d.mtu, d.jumboIn))
		case d.mtu > 0:
			requires = append(requires, fmt.Sprintf("MTU up to %d.", d.mtu))
		}
		if d.requires != "" {
			requires = append(requires, strings.TrimSuffix(d.requires, ".")+".")
		}
		checked := "read"
		if slices.Contains(testedDrivers, name) {
			checked = "run"
		}
		rows = append(rows, []string{"`" + name + "`", checked, mode, strings.Join(requires, " "), d.effect})
	}
	header := []string{"Driver", "Checked", "`auto` uses", "Native XDP requires", "Attaching native XDP"}
	reference.Check(t, "interfaces", "drivers", reference.Table(header, rows))
}

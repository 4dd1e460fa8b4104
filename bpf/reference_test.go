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
		driver := drivers[name]
		mode := "native"
		switch {
		case driver.fixedIn != nil:
			mode = fmt.Sprintf("native from Linux %s; before, %s", driver.fixedIn, driver.drawback)
		case driver.drawback != "":
			mode = "tc, because " + driver.drawback
		}

		var requires []string
		switch {
		case driver.jumboIn != nil:
			requires = append(requires, fmt.Sprintf("MTU up to %d before Linux %s.", driver.mtu, driver.jumboIn))
		case driver.mtu > 0:
			requires = append(requires, fmt.Sprintf("MTU up to %d.", driver.mtu))
		}
		if driver.requires != "" {
			requires = append(requires, strings.TrimSuffix(driver.requires, ".")+".")
		}

		checked := "read"
		if slices.Contains(testedDrivers, name) {
			checked = "run"
		}
		rows = append(rows, []string{"`" + name + "`", checked, mode, strings.Join(requires, " "), driver.effect})
	}

	header := []string{"Driver", "Checked", "`auto` uses", "Native XDP requires", "Attaching native XDP"}
	reference.Check(t, "interfaces", "drivers", reference.Table(header, rows))
}

//go:build linux

package main

// architecture holds what differs between the emulated machines.
type architecture struct {
	goarch     string
	qemu       string   // name of the emulator
	qemuArgs   []string // machine type, CPU, and serial ports for the character devices "console" and "output"
	kernelArgs string
	outputTTY  string // name of the serial port for "output" inside the machine
}

var amd64 = &architecture{
	goarch: "amd64",
	qemu:   "qemu-system-x86_64",
	// Five-level paging (la57) is off because it is slow to emulate.
	qemuArgs:   []string{"-cpu", "max,la57=off", "-serial", "chardev:console", "-serial", "chardev:output"},
	kernelArgs: "console=ttyS0 tsc=reliable no_timer_check",
	outputTTY:  "ttyS1",
}

var arm64 = &architecture{
	goarch: "arm64",
	qemu:   "qemu-system-aarch64",
	// The Neoverse N1 is a common server CPU, and has no pointer authentication, which is slow to emulate. In older
	// versions of QEMU the board has only one serial port, so the second is a PCI card.
	qemuArgs: []string{
		"-machine", "virt", "-cpu", "neoverse-n1", "-serial", "chardev:console", "-device", "pci-serial,chardev=output",
	},
	kernelArgs: "console=ttyAMA0",
	outputTTY:  "ttyS0",
}

package clusterproc

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// interfaces configures the network interfaces in the namespace of the thread that opened the
// netlink handle.
type interfaces struct{ *netlink.Handle }

func openInterfaces() (interfaces, error) {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	return interfaces{h}, explain("netlink", err)
}

func explain(what string, err error) error {
	if err != nil {
		return fmt.Errorf("clusterproc: %s: %w", what, err)
	}
	return nil
}

// end is one end of a veth pair.
type end struct {
	name string
	mac  net.HardwareAddr
}

// pair creates a veth pair with one end in this namespace, and the other end in the
// namespace with the given file descriptor.
func (i interfaces) pair(here, there end, namespace int) error {
	return explain("veth "+here.name, i.LinkAdd(&netlink.Veth{
		Name: here.name, HardwareAddr: here.mac, TxQLen: -1,
		PeerName: there.name, PeerHardwareAddr: there.mac, PeerNamespace: netlink.NsFd(namespace),
	}))
}

// change calls the given function with the named interface.
func (i interfaces) change(name string, do func(netlink.Link) error) error {
	l, err := i.LinkByName(name)
	if err == nil {
		err = do(l)
	}
	return explain("interface "+name, err)
}

// attach makes an interface a port of a bridge.
func (i interfaces) attach(name, bridge string) error {
	return i.change(bridge, func(master netlink.Link) error {
		return i.change(name, func(port netlink.Link) error { return i.LinkSetMaster(port, master) })
	})
}

// set brings an interface up or down.
func (i interfaces) set(name string, up bool) error {
	if up {
		return i.change(name, i.LinkSetUp)
	}
	return i.change(name, i.LinkSetDown)
}

// address assigns an address in a /24 network to an interface.
func (i interfaces) address(name string, a netip.Addr) error {
	return i.change(name, func(l netlink.Link) error {
		return i.AddrAdd(l, &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(24, 32)}})
	})
}

// neighbour adds a permanent ARP entry, which keeps a cut link silent. Without the entry, ARP
// requests would go unanswered and the kernel would report the host as unreachable.
func (i interfaces) neighbour(name string, a netip.Addr, to net.HardwareAddr) error {
	return i.change(name, func(l netlink.Link) error {
		return i.NeighSet(&netlink.Neigh{
			LinkIndex: l.Attrs().Index, Family: unix.AF_INET, State: unix.NUD_PERMANENT, IP: a.AsSlice(), HardwareAddr: to,
		})
	})
}

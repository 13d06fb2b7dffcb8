package clusterproc

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quern-io/quern/internal/sys/wake"
)

// routed implements Router. Each side, including side 0, has one TUN interface, whose packets this process
// reads, and writes to the interface of their destination.
type routed struct {
	*namespaces

	devices []*os.File // by side
	closed  chan struct{}
	running sync.WaitGroup

	rules    sync.Mutex // guards the fields below
	fault    Fault
	cut      map[int]Link    // by side
	services map[uint16]Link // by the port of a relay
}

// NewRouter returns a network with a namespace for each side. The process must have been started by [Enter].
func NewRouter(sides int) (Router, error) {
	r := &routed{
		namespaces: &namespaces{number: int(networks.Add(1))},
		closed:     make(chan struct{}), cut: make(map[int]Link), services: make(map[uint16]Link),
	}
	err := r.plug(0)
	for number := 1; number <= sides && err == nil; number++ {
		var s *side
		if s, err = newSide(); err == nil {
			r.sides = append(r.sides, s)
			s.do(func() { err = r.plug(number) })
		}
	}
	if err != nil {
		r.Close()
		return nil, err
	}
	for from := range r.devices {
		r.running.Go(func() { r.route(from) })
	}
	return r, nil
}

func (r *routed) host(side int) netip.Addr { return r.addr(side, Peers, side == 0) }

// plug creates a side's interface. It must run on that side.
func (r *routed) plug(side int) error {
	name := r.ifName(side, Peers)
	request, err := unix.NewIfreq(name)
	if err != nil {
		return explain("interface "+name, err)
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return explain("/dev/net/tun", err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return explain("interface "+name, errors.Join(err, unix.Close(fd)))
	}
	r.devices = append(r.devices, os.NewFile(uintptr(fd), name))
	here, err := openInterfaces()
	if err != nil {
		return err
	}
	defer here.Close()
	return errors.Join(here.set("lo", true), here.address(name, r.host(side)), here.set(name, true))
}

// ProbeMTU implements Router.
func (r *routed) ProbeMTU() (err error) {
	for _, s := range r.sides {
		s.do(func() { err = errors.Join(err, os.WriteFile("/proc/sys/net/ipv4/tcp_mtu_probing", []byte("1"), 0)) })
	}
	return err
}

// delayed is a packet on its way.
type delayed struct {
	bytes []byte
	due   time.Time
}

// maxDelayed limits the packets on their way from one side to another. Further ones are lost.
const maxDelayed = 4096

// route passes on the packets of a side until the network is closed.
func (r *routed) route(from int) {
	queues := make([]chan delayed, len(r.devices))
	for to := range queues {
		queues[to] = make(chan delayed, maxDelayed)
		defer close(queues[to])
		r.running.Go(func() {
			for d := range queues[to] {
				if wake.After(time.Until(d.due), r.closed) {
					_, _ = r.devices[to].Write(d.bytes) // a network may lose packets
				}
			}
		})
	}
	buffer := make([]byte, 1<<16)
	for {
		n, err := r.devices[from].Read(buffer)
		if err != nil {
			return
		}
		switch to, delay := r.judge(from, buffer[:n]); delay {
		case Lost:
		case 0:
			_, _ = r.devices[to].Write(buffer[:n])
		default:
			select {
			case queues[to] <- delayed{append([]byte(nil), buffer[:n]...), time.Now().Add(delay)}:
			default:
			}
		}
	}
}

// judge returns the destination of an IP packet, and its delay.
func (r *routed) judge(from int, b []byte) (to int, delay time.Duration) {
	const plainIPv4, headerSize = 0x45, 20
	if len(b) < headerSize+4 || b[0] != plainIPv4 {
		return 0, Lost
	}
	for r.host(to) != netip.AddrFrom4([4]byte(b[16:])) {
		to++
		if to == len(r.devices) {
			return 0, Lost
		}
	}
	sourcePort, port := binary.BigEndian.Uint16(b[headerSize:]), binary.BigEndian.Uint16(b[headerSize+2:])
	p := Packet{From: from, To: to, Link: Peers, ToNode: to != 0 && port == grpcPort, Size: len(b)}

	r.rules.Lock()
	defer r.rules.Unlock()
	if from == 0 {
		p.Link = r.services[sourcePort]
	} else if to == 0 {
		p.Link = r.services[port]
	}
	switch {
	case (r.cut[from]|r.cut[to])&p.Link != 0:
		return to, Lost
	case r.fault != nil:
		return to, r.fault(p)
	default:
		return to, 0
	}
}

func (*routed) Kind() string { return "network namespaces with a router" }

func (r *routed) Offer(_ int, over Link, dial Dialer) (string, error) {
	lis, err := listen(netip.AddrPortFrom(r.host(0), 0).String())
	if err != nil {
		return "", err
	}
	addr := lis.Addr().String()
	r.change(func() { r.services[netip.MustParseAddrPort(addr).Port()] = over })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.relays = append(r.relays, startRelay(lis, dial, func(net.Conn) []*gate { return nil }))
	return addr, nil
}

func (r *routed) change(rules func()) {
	r.rules.Lock()
	defer r.rules.Unlock()
	rules()
}

func (r *routed) SetFault(f Fault) { r.change(func() { r.fault = f }) }

func (r *routed) Cut(side int, links Link) error {
	r.change(func() { r.cut[side] |= links })
	return nil
}

func (r *routed) Heal(side int, links Link) error {
	r.change(func() { r.cut[side] &^= links })
	return nil
}

func (r *routed) Close() {
	r.namespaces.Close()
	close(r.closed)
	for _, d := range r.devices {
		_ = d.Close()
	}
	r.running.Wait()
}

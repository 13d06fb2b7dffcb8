package clusterproc

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// enteredEnv is an environment variable that is set in a process that runs in its own network
// namespace.
const enteredEnv = "QUERN_TEST_CLUSTERPROC_ENTERED"

// Entered reports whether this process was started by [Enter].
func Entered() bool { return os.Getenv(enteredEnv) != "" }

// Enter runs this program again with the same arguments in a new network namespace, waits for the
// child process, and returns the child's exit code. Enter fails if the process lacks the
// permission to create a namespace or to configure the namespace's interfaces.
func Enter(env ...string) (code int, err error) {
	if os.Getuid() != 0 {
		return 0, fmt.Errorf("clusterproc: namespaces: %w", os.ErrPermission)
	}
	program, err := os.Executable()
	if err != nil {
		return 0, fmt.Errorf("clusterproc: %w", err)
	}
	if out, err := entering(program, probeArg).CombinedOutput(); err != nil {
		return 0, fmt.Errorf("clusterproc: namespaces: %w: %s", err, out)
	}
	cmd := entering(program, os.Args[1:]...)
	cmd.Env = append(cmd.Env, env...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	// The child is killed when the thread that started the child exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := cmd.Run(); cmd.ProcessState == nil {
		return 0, fmt.Errorf("clusterproc: %w", err)
	}
	return nodeproc.ExitCode(cmd.ProcessState), nil
}

// probeArg makes the child of Enter check that it can create interfaces, and then exit.
const probeArg = "clusterproc-probe"

func entering(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), enteredEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// Begin brings up the loopback interface of the new namespace. A program started by [Enter] must
// call Begin first. If Enter started the program only to probe for namespace support, Begin exits
// after a successful probe.
func Begin() error {
	n, err := openInterfaces()
	if err != nil {
		return err
	}
	defer n.Close()
	if err := n.set("lo", true); err != nil {
		return err
	}
	if len(os.Args) < 2 || os.Args[1] != probeArg {
		return nil
	}
	probe, err := Namespaces(1)
	if err != nil {
		return err
	}
	probe.Close()
	os.Exit(0)
	return nil
}

// networks counts the networks in this process, so that each network gets unique interface names
// and addresses.
var networks atomic.Int32

// namespaces is a Network of network namespaces. The bridge, the relays and the far end of each
// link are in the process's own namespace.
type namespaces struct {
	number int
	sides  []*side // indexed by side-1

	mu     sync.Mutex
	relays []*relay       // guarded by mu
	ports  map[[2]int]int // guarded by mu; the relays' ports, by side and link
}

// Namespaces returns a network with a namespace for each side. The process must have been started
// by [Enter].
func Namespaces(sides int) (Network, error) {
	n := &namespaces{number: int(networks.Add(1)), ports: make(map[[2]int]int)}
	here, err := openInterfaces()
	if err != nil {
		return nil, err
	}
	defer here.Close()
	if err := n.base(here); err != nil {
		return nil, err
	}
	for i := range sides {
		s, err := newSide()
		if err == nil {
			n.sides = append(n.sides, s)
			err = n.connect(here, i+1, s)
		}
		if err != nil {
			n.Close()
			return nil, err
		}
	}
	for i := range sides {
		if err := n.introduce(i + 1); err != nil {
			n.Close()
			return nil, err
		}
	}
	return n, nil
}

func (n *namespaces) bridgeName() string { return fmt.Sprintf("q%d", n.number) }

// ifName returns the name of a link's far end, which is the interface outside the side.
func (n *namespaces) ifName(side int, l Link) string {
	return fmt.Sprintf("q%d-%d-%d", n.number, side, l)
}

// addr returns the IP address of a link's near or far end. All Peers links share one subnet, and
// each of the remaining links has its own subnet.
func (n *namespaces) addr(side int, l Link, far bool) netip.Addr {
	third, last := 0, side
	if l != Peers {
		third, last = int(l)*32+side, 2
	}
	if far {
		last = 254
	}
	return netip.AddrFrom4([4]byte{10, byte(n.number), byte(third), byte(last)})
}

// macOf returns the MAC address of a link's near or far end. The kernel chooses the bridge's
// address.
func (n *namespaces) macOf(side int, l Link, far bool) net.HardwareAddr {
	m := net.HardwareAddr{2, 'q', byte(n.number), byte(side), byte(l), 0}
	if far {
		m[5] = 1
	}
	return m
}

// base creates the bridge that connects the peers.
func (n *namespaces) base(here interfaces) error {
	bridge := &netlink.Bridge{Name: n.bridgeName(), TxQLen: -1}
	if err := here.LinkAdd(bridge); err != nil {
		return explain("bridge "+n.bridgeName(), err)
	}
	if err := here.address(n.bridgeName(), n.addr(0, Peers, true)); err != nil {
		return err
	}
	return here.set(n.bridgeName(), true)
}

var links = [...]Link{Peers, Authority, Store}

// connect creates the three links of a side.
func (n *namespaces) connect(here interfaces, number int, s *side) error {
	for _, l := range links {
		name := n.ifName(number, l)
		far, near := end{name, n.macOf(number, l, true)}, end{l.String(), n.macOf(number, l, false)}
		if err := here.pair(far, near, s.namespace); err != nil {
			return err
		}
		if l == Peers {
			if err := here.attach(name, n.bridgeName()); err != nil {
				return err
			}
		} else {
			if err := here.address(name, n.addr(number, l, true)); err != nil {
				return err
			}
			if err := here.neighbour(name, n.addr(number, l, false), n.macOf(number, l, false)); err != nil {
				return err
			}
		}
		if err := here.set(name, true); err != nil {
			return err
		}
	}
	return nil
}

// introduce configures the interfaces inside a side and adds its ARP entries.
func (n *namespaces) introduce(number int) error {
	bridge, err := net.InterfaceByName(n.bridgeName())
	if err != nil {
		return fmt.Errorf("clusterproc: %w", err)
	}
	s := n.sides[number-1]
	var failed error
	s.do(func() {
		failed = s.inside.set("lo", true)
		for _, l := range links {
			if failed == nil {
				failed = s.inside.address(l.String(), n.addr(number, l, false))
			}
			if failed == nil {
				failed = s.inside.set(l.String(), true)
			}
			if failed == nil && l != Peers {
				failed = s.inside.neighbour(l.String(), n.addr(number, l, true), n.macOf(number, l, true))
			}
		}
		for other := range n.sides {
			if failed == nil && other+1 != number {
				failed = s.inside.neighbour(Peers.String(), n.addr(other+1, Peers, false), n.macOf(other+1, Peers, false))
			}
		}
		if failed == nil {
			failed = s.inside.neighbour(Peers.String(), n.addr(0, Peers, true), bridge.HardwareAddr)
		}
	})
	return failed
}

// grpcPort is the port of every node. Nodes do not conflict because each has its own address.
const grpcPort = 7411

func (*namespaces) Kind() string { return "network namespaces" }

func (n *namespaces) Listen(side int) string {
	return netip.AddrPortFrom(n.addr(side, Peers, false), grpcPort).String()
}

func (n *namespaces) Advertise(side int) string { return n.Listen(side) }

func (n *namespaces) Offer(side int, over Link, dial Dialer) (string, error) {
	lis, err := listen(netip.AddrPortFrom(n.addr(side, over, true), 0).String())
	if err != nil {
		return "", err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.relays = append(n.relays, startRelay(lis, dial, func(net.Conn) []*gate { return nil }))
	return lis.Addr().String(), nil
}

func (n *namespaces) Run(side int, f func()) {
	if side == 0 {
		f()
		return
	}
	n.sides[side-1].do(f)
}

func (n *namespaces) Cut(side int, links Link) error  { return n.switchLinks(side, links, false) }
func (n *namespaces) Heal(side int, links Link) error { return n.switchLinks(side, links, true) }

// switchLinks brings the far ends of a side's links up or down. The near ends only lose their
// carrier, and keep their configuration.
func (n *namespaces) switchLinks(side int, which Link, up bool) error {
	here, err := openInterfaces()
	if err != nil {
		return err
	}
	defer here.Close()
	for _, l := range links {
		if which&l == 0 {
			continue
		}
		if err := here.set(n.ifName(side, l), up); err != nil {
			return err
		}
		if up && l != Peers { // taking the link down removed the ARP entry
			if err := here.neighbour(n.ifName(side, l), n.addr(side, l, false), n.macOf(side, l, false)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (n *namespaces) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range n.relays {
		r.close()
	}
	n.relays = nil
	for _, s := range n.sides {
		s.close()
	}
	n.sides = nil
}

// A side is a network namespace and the thread that runs in it.
type side struct {
	calls     chan func()
	namespace int        // the namespace's file descriptor
	inside    interfaces // the interfaces in the namespace
}

// newSide creates an empty namespace. The namespace exists until the side's thread and all
// processes started in the namespace have exited.
func newSide() (*side, error) {
	s := &side{calls: make(chan func())}
	ready := make(chan error)
	go func() {
		// The thread is never unlocked, so it exits with this goroutine.
		runtime.LockOSThread()
		err := s.open()
		ready <- err
		if err != nil {
			return
		}
		for f := range s.calls {
			f()
		}
	}()
	return s, <-ready
}

func (s *side) open() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("clusterproc: unshare: %w", err)
	}
	var err error
	if s.namespace, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
		return fmt.Errorf("clusterproc: %w", err)
	}
	s.inside, err = openInterfaces()
	return err
}

func (s *side) do(f func()) {
	done := make(chan struct{})
	s.calls <- func() {
		defer close(done)
		f()
	}
	<-done
}

// close ends the side's thread. The caller should stop the side's processes first.
func (s *side) close() {
	close(s.calls)
	s.inside.Close()
	_ = unix.Close(s.namespace)
}

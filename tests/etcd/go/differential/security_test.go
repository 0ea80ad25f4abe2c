package differential

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// A securedPair is an etcd and a kvstore cluster with the same certificates, users and roles.
type securedPair struct {
	t         *testing.T
	ca        authority
	directory string
	etcd      *cluster.Node
	nodes     []*cluster.Node
	// root manages etcd's users, once authentication is enabled.
	root pb.AuthClient
}

// An authToken is sent with each request.
type authToken string

func (a authToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"token": string(a)}, nil
}

func (authToken) RequireTransportSecurity() bool { return false }

func newSecuredPair(t *testing.T, size int) *securedPair {
	p := newSecurityFiles(t)
	p.start(cluster.Options{Size: size})
	return p
}

// newSecurityFiles returns a pair whose servers are not started yet.
func newSecurityFiles(t *testing.T) *securedPair {
	if cluster.Subject() != cluster.Kvstore {
		t.Skip("the users are set up with kvstore's command line")
	}

	p := &securedPair{t: t, ca: newAuthority()}
	p.directory = p.ca.nodeDirectory(t)
	return p
}

func (p *securedPair) start(options cluster.Options) {
	options.Security = p.directory
	p.etcd = cluster.Start(p.t, cluster.Etcd, cluster.Options{Security: p.directory, Flags: options.Flags})[0]
	p.nodes = cluster.Start(p.t, cluster.Kvstore, options)
}

func (p *securedPair) dial(address string, options ...grpc.DialOption) connection {
	plaintext := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	channel := required(grpc.NewClient(address, append(plaintext, options...)...))
	p.t.Cleanup(func() { channel.Close() })
	return channel
}

// logIn authenticates on the node `issuer`, and returns a connection to `node` with the token.
func (p *securedPair) logIn(issuer, node *cluster.Node, name, password string) connection {
	request := &pb.AuthenticateRequest{Name: name, Password: password}
	response, err := pb.NewAuthClient(p.dial(issuer.Address)).Authenticate(p.t.Context(), request)
	if err != nil {
		p.t.Fatalf("%s cannot log in: %v", name, err)
	}
	return p.dial(node.Address, grpc.WithPerRPCCredentials(authToken(response.Token)))
}

// as returns a session that has logged in on the first node, and uses the last.
func (p *securedPair) as(name, etcdPassword, kvstorePassword string) *session {
	return &session{t: p.t, connections: [2]connection{
		p.logIn(p.etcd, p.etcd, name, etcdPassword),
		p.logIn(p.nodes[0], p.nodes[len(p.nodes)-1], name, kvstorePassword),
	}}
}

func (p *securedPair) operate(command string) string {
	return p.nodes[0].Operate(p.directory, "", strings.Fields(command)...)
}

func (p *securedPair) enableAuth() {
	ctx := p.t.Context()
	auth := pb.NewAuthClient(p.dial(p.etcd.Address))
	required(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "root"}))
	required(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	required(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	p.root = pb.NewAuthClient(p.logIn(p.etcd, p.etcd, "root", "root"))
}

// roleEnd returns the end of the range of a prefix in UTF-8.
func roleEnd(prefix string) string {
	end := []byte(prefix)
	end[len(end)-1]++
	return string(end)
}

// addTenant creates a user who may read and write the prefixes.
func (p *securedPair) addTenant(name string, prefixes ...string) *session {
	ctx := p.t.Context()
	role := "role set --yes " + name
	required(p.root.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
	for _, prefix := range prefixes {
		end := roleEnd(prefix)
		permission := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(prefix), RangeEnd: []byte(end)}
		required(p.root.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: permission}))
		role += " --read " + prefix + " --write " + prefix
	}
	required(p.root.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: name}))
	required(p.root.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))

	p.operate(role)
	p.operate("user set " + name + " --role " + name)
	token := strings.TrimSpace(p.operate("token create " + name))
	return p.as(name, name, token)
}

func (p *securedPair) setPassword(name, password string) *session {
	required(p.root.UserChangePassword(p.t.Context(), &pb.AuthUserChangePasswordRequest{Name: name, Password: password}))
	p.nodes[0].Operate(p.directory, password+"\n", "user", "password", name, "--file=-")
	return p.as(name, password, password)
}

func (p *securedPair) expectCode(what string, err error, code codes.Code) {
	p.t.Helper()
	if status.Code(err) != code {
		p.t.Errorf("%s: got %v instead of %v", what, err, code)
	}
}

func (p *securedPair) awaitLog(texts ...string) {
	p.t.Helper()
	for _, text := range texts {
		eventually(p.t, "the log has "+text, func() bool { return p.nodes[0].HasLogged(text) })
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func TestSecurityTextPrefixes(t *testing.T) {
	p := newSecuredPair(t, 1)
	p.enableAuth()
	s := p.addTenant("ada", "/zürich/", "/東京/", "/стоп", "/\x7f")

	for _, name := range []string{"/zürich", "/東京", "/zurich", "/zörich", "/zÃ¼rich", "/東", "/zürich2"} {
		s.put(&pb.PutRequest{Key: []byte(name + "/größe")})
		s.get(&pb.RangeRequest{Key: []byte(name + "/"), RangeEnd: []byte(name + "0")})
		s.get(&pb.RangeRequest{Key: []byte(name + "/"), RangeEnd: []byte(name + "1")})
	}

	// The last bytes of these prefixes are bf and 7f, whose successors have other lead bytes in UTF-8.
	for _, prefix := range []string{"/стоп", "/\x7f"} {
		end := roleEnd(prefix)
		for _, span := range [][2]string{{prefix, end}, {prefix + "x", end}, {prefix, end + "\x00"}, {prefix[:len(prefix)-1], end}} {
			s.get(&pb.RangeRequest{Key: []byte(span[0]), RangeEnd: []byte(span[1])})
			s.delete(&pb.DeleteRangeRequest{Key: []byte(span[0]), RangeEnd: []byte(span[1])})
		}
	}

	if roles := p.operate("role list"); !strings.Contains(roles, `"/東京/"`) {
		t.Errorf("the prefix is garbled:\n%s", roles)
	}
}

func TestSecurityPasswords(t *testing.T) {
	p := newSecuredPair(t, 3)
	p.enableAuth()
	p.addTenant("ada", "/a/")
	put := &pb.PutRequest{Key: []byte("/a/1")}
	first := p.setPassword("ada", "first größe")
	p.operate("user set ada --role ada")
	first.put(put)
	first.put(&pb.PutRequest{Key: []byte("/b/1")})

	second := p.setPassword("ada", "second")
	first.put(put)
	second.put(put)
	anonymous := &session{t: t, connections: [2]connection{p.dial(p.etcd.Address), p.dial(p.nodes[0].Address)}}
	anonymous.put(put)
	for _, name := range []string{"ada", "unknown"} {
		call[pb.AuthenticateResponse](anonymous, pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: name, Password: "first größe"})
	}

	// These guesses would take minutes, so the login must overtake them.
	rejected := make(chan error, 200)
	for range cap(rejected) {
		go func() {
			_, err := pb.NewAuthClient(anonymous.connections[1]).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "ada", Password: "guess"})
			rejected <- err
		}()
	}
	<-rejected
	p.as("ada", "second", "second").put(put)

	listing := p.operate("user list")
	p.operate("user password ada --remove")
	required(p.root.UserDelete(t.Context(), &pb.AuthUserDeleteRequest{Name: "ada"}))
	second.put(put)

	p.awaitLog("user ada: password set", "user ada: password changed", "user ada: password removed")
	if !strings.Contains(listing, "password") || strings.Contains(listing, "$2") || p.nodes[0].HasLogged("$2b$") {
		t.Errorf("the password must be listed, and its hash neither listed nor logged:\n%s", listing)
	}
}

// renewOnce compares the outcomes of one renewal.
func (s *session) renewOnce(id int64) {
	request := &pb.LeaseKeepAliveRequest{ID: id}
	s.compare("LeaseKeepAlive", request, s.onBoth(func(ctx context.Context, connection connection) (proto.Message, error) {
		stream := required(pb.NewLeaseClient(connection).LeaseKeepAlive(ctx))
		_ = stream.Send(request) // Recv returns the cause of a failure.
		return stream.Recv()
	}))
}

func TestSecurityMigratedLeases(t *testing.T) {
	const races = 40
	p := newSecuredPair(t, 1)
	ctx := t.Context()
	source := p.dial(p.etcd.Address)
	for id := range int64(10 + races) {
		required(pb.NewLeaseClient(source).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id + 1, TTL: 3600}))
	}
	for key, id := range map[string]int64{"/a/1": 1, "/c/1": 1, "/b/2": 2, "/a/3": 3, "/b/3": 3, "/c/3": 3, "/a/4": 4, "/b/4": 4} {
		required(pb.NewKVClient(source).Put(ctx, &pb.PutRequest{Key: []byte(key), Lease: id}))
	}
	p.operate("etcd migrate --yes --from http://" + p.etcd.Address)
	p.enableAuth()
	ada := p.addTenant("ada", "/a/", "/c/")
	bob := p.addTenant("bob", "/b/")
	p.expectNativeDenials("bob", "put /b/1 1 --lease 1", "lease renew 1", "lease revoke 1")

	// Lease 4 loses its foreign key, and lease 5 belongs to the first tenant who uses it.
	bob.put(&pb.PutRequest{Key: []byte("/b/4")})
	for id := int64(1); id <= 5; id++ {
		for i, s := range []*session{ada, bob} {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "/%c/new%d", 'a'+i, id), Lease: id}
			s.renewOnce(id)
			s.put(put)
			s.txn(&pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}})
			call[pb.LeaseTimeToLiveResponse](s, pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
		}
		bob.revoke(id)
		ada.get(&pb.RangeRequest{Key: []byte("/a/"), RangeEnd: []byte("/a0")})
		ada.revoke(id)
	}

	// Even a lease's owner cannot delete the key that an administrator has attached.
	ada.grant(1000, 3600)
	p.operate("user set root --role admin")
	p.as("root", "root", strings.TrimSpace(p.operate("token create root"))).put(&pb.PutRequest{Key: []byte("/b/root"), Lease: 1000})
	ada.revoke(1000)

	var results [races][2]error
	var group sync.WaitGroup
	for i := range int64(races) {
		group.Go(func() {
			_, results[i][0] = pb.NewKVClient(ada.connections[1]).Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "/a/race", i), Lease: 10 + i})
		})
		group.Go(func() {
			_, results[i][1] = pb.NewLeaseClient(bob.connections[1]).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 10 + i})
		})
	}
	group.Wait()
	for _, result := range results {
		if (result[0] == nil) == (result[1] == nil) {
			t.Fatalf("exactly one of a put and a foreign revocation must succeed: %v", result)
		}
	}
}

// expectNativeDenials runs commands of the native API with a tenant's token.
func (p *securedPair) expectNativeDenials(tenant string, commands ...string) {
	directory := filepath.Join(p.t.TempDir(), tenant)
	p.nodes[0].Operate(p.directory, "", "token", "create", tenant, "--out", directory)

	for _, arguments := range commands {
		command := exec.Command(os.Getenv(string(cluster.Kvstore)), strings.Fields(arguments)...)
		command.Env = []string{"KVSTORE_SECURITY_DIR=" + directory, "KVSTORE_ENDPOINTS=https://" + p.nodes[0].NativeAddress()}
		if output, _ := command.CombinedOutput(); !strings.Contains(string(output), "may not write") {
			p.t.Errorf("%s is not denied: %s", arguments, output)
		}
	}
}

package differential

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"io"
	"math/big"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// A revocationTest is a cluster whose user ada has ECDSA certificates with their CA's start date, as in k3s.
// Commands go to the first node, and clients use the last.
type revocationTest struct {
	*securedPair
	key      crypto.Signer
	issuer   *x509.Certificate
	endpoint string
}

func newRevocationTest(t *testing.T, size int) *revocationTest {
	key := required(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := certificateTemplate("k3s-ca")
	template.IsCA = true
	template.BasicConstraintsValid = true
	issuer := required(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))

	p := newSecurityFiles(t)
	authorities := required(os.OpenFile(filepath.Join(p.directory, "ca.crt"), os.O_APPEND|os.O_WRONLY, 0))
	defer authorities.Close()
	required(authorities.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issuer})))

	p.nodes = cluster.Start(t, cluster.Kvstore, cluster.Options{Security: p.directory, Size: size})
	p.operate("user set ada --role admin --certificate CN:ada")
	return &revocationTest{p, key, required(x509.ParseCertificate(issuer)), p.nodes[size-1].TLSAddress}
}

func (r *revocationTest) issue() []byte {
	template := certificateTemplate("ada")
	template.NotBefore = r.issuer.NotBefore
	return required(x509.CreateCertificate(rand.Reader, template, r.issuer, r.key.Public(), r.key))
}

func (r *revocationTest) file(certificate []byte) string {
	file := required(os.CreateTemp(r.t.TempDir(), ""))
	defer file.Close()
	required(file.Write(certificate))
	return file.Name()
}

func (r *revocationTest) config(certificate func() []byte) *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(r.ca.certificate)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &tls.Certificate{Certificate: [][]byte{certificate()}, PrivateKey: r.key}, nil
	}
	return config
}

func (r *revocationTest) connect(certificate []byte, options ...grpc.DialOption) connection {
	transport := credentials.NewTLS(r.config(func() []byte { return certificate }))
	return r.dial(r.endpoint, append(options, grpc.WithTransportCredentials(transport))...)
}

// expect checks the result of a put over gRPC and through the gateway, each on a new connection.
func (r *revocationTest) expect(what string, certificate []byte, code codes.Code) {
	r.t.Helper()
	_, err := pb.NewKVClient(r.connect(certificate)).Put(r.t.Context(), &pb.PutRequest{Key: []byte("a")})
	r.expectCode(what, err, code)

	client := http.Client{Transport: &http.Transport{TLSClientConfig: r.config(func() []byte { return certificate })}}
	response := required(client.Post("https://"+r.endpoint+"/v3/kv/put", "application/json", strings.NewReader(`{"key": "YQ=="}`)))
	defer response.Body.Close()
	if response.StatusCode != map[codes.Code]int{codes.OK: 200, codes.Unauthenticated: 401}[code] {
		r.t.Errorf("%s: the gateway returns %s", what, required(io.ReadAll(response.Body)))
	}
}

// withNegatedSignature replaces the ECDSA signature (r, s) with the equally valid (r, -s).
func withNegatedSignature(encoded []byte) []byte {
	var certificate struct {
		Content, Algorithm asn1.RawValue
		Signature          asn1.BitString
	}
	var signature struct{ R, S *big.Int }
	required(asn1.Unmarshal(encoded, &certificate))
	required(asn1.Unmarshal(certificate.Signature.Bytes, &signature))

	signature.S.Sub(elliptic.P256().Params().N, signature.S)
	bytes := required(asn1.Marshal(signature))
	certificate.Signature = asn1.BitString{Bytes: bytes, BitLength: 8 * len(bytes)}
	return required(asn1.Marshal(certificate))
}

func TestSecurityRevokeOneCertificate(t *testing.T) {
	r := newRevocationTest(t, 3)
	r.nodes[0].Operate(r.directory, "secret\n", "user", "password", "ada", "--file=-")
	token := grpc.WithPerRPCCredentials(authToken(strings.TrimSpace(r.operate("token create ada"))))
	ordinary := r.issue()
	version1 := r.ca.issueVersion1(certificateTemplate("ada"), r.key)

	for _, c := range []struct{ revoked, presented []byte }{{ordinary, withNegatedSignature(ordinary)}, {version1, version1}} {
		ctx, cancel := context.WithTimeout(t.Context(), 3*requestTimeout)
		defer cancel()
		r.expect("before the revocation", c.presented, codes.OK)
		watch := required(pb.NewWatchClient(r.connect(c.presented, token)).Watch(ctx))
		create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}
		r.expectCode("a watch", watch.Send(&pb.WatchRequest{RequestUnion: create}), codes.OK)
		required(watch.Recv())

		r.operate("cert revoke " + r.file(c.revoked))
		r.expect("the revoked certificate", c.presented, codes.Unauthenticated)
		r.expect("another certificate", r.issue(), codes.OK)
		_, err := watch.Recv()
		r.expectCode("the open watch", err, codes.Unavailable)
		_, err = pb.NewKVClient(r.connect(c.presented, token)).Range(ctx, &pb.RangeRequest{Key: []byte("a")})
		r.expectCode("with a token", err, codes.Unauthenticated)
		_, err = pb.NewAuthClient(r.connect(c.presented)).Authenticate(ctx, &pb.AuthenticateRequest{Name: "ada", Password: "secret"})
		r.expectCode("with a password", err, codes.InvalidArgument)

		r.operate("cert reinstate " + r.file(c.revoked))
		r.expect("the reinstated certificate", c.presented, codes.OK)
	}
}

func TestSecurityWatchContinuesWithReplacedCertificate(t *testing.T) {
	r := newRevocationTest(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 3*requestTimeout)
	defer cancel()

	var current atomic.Value
	current.Store(r.issue())
	config := r.config(func() []byte { return current.Load().([]byte) })
	client := required(clientv3.New(clientv3.Config{Endpoints: []string{"https://" + r.endpoint}, TLS: config}))
	defer client.Close()
	watch := client.Watch(ctx, "a", clientv3.WithCreatedNotify())
	<-watch

	r.operate("cert revoke " + r.file(current.Swap(r.issue()).([]byte)))
	required(client.Get(ctx, "a"))
	required(client.Put(ctx, "a", "1"))
	if response := <-watch; len(response.Events) != 1 {
		t.Errorf("the watch does not continue: %v", response.Err())
	}
}

func TestSecurityBackdatedCertificates(t *testing.T) {
	r := newRevocationTest(t, 1)
	stolen := r.issue()
	r.operate("user set ada --new-certificates")
	renewed := r.issue()
	r.expect("a backdated certificate", renewed, codes.Unauthenticated)

	shown := strings.Fields(r.operate("cert show " + r.file(renewed)))
	id := shown[len(shown)-1]
	r.awaitLog("kvstore cert allow", id)
	r.operate("cert allow --user ada " + id)
	r.expect("the exempt certificate", renewed, codes.OK)
	r.expect("the stolen certificate", stolen, codes.Unauthenticated)

	r.operate("user set ada --new-certificates")
	r.expect("after the next cutoff", renewed, codes.Unauthenticated)

	r.operate("cert revoke " + r.file(stolen))
	r.operate("cert allow --user ada --all")
	r.expect("without a cutoff", r.issue(), codes.OK)
	r.expect("the revoked certificate", stolen, codes.Unauthenticated)
}

func TestSecurityLoggedCauses(t *testing.T) {
	r := newRevocationTest(t, 1)
	put := &pb.PutRequest{Key: []byte("a")}
	expectCause := func(name, cause string) {
		_, err := pb.NewAuthClient(r.dial(r.endpoint)).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: name, Password: "guess"})
		r.expectCode(cause, err, codes.InvalidArgument)
		r.awaitLog(cause)
	}

	expectCause("eve", "the user does not exist;")
	expectCause("ada", "the user has no password;")
	r.nodes[0].Operate(r.directory, "secret\n", "user", "password", "ada", "--file=-")
	expectCause("ada", "the password is wrong;")

	r.operate("user disable ada")
	_, err := pb.NewKVClient(r.connect(r.issue())).Put(t.Context(), put)
	r.expectCode("a disabled user", err, codes.InvalidArgument)
	r.awaitLog("the user is disabled;")

	// With some permissions, an anonymous request is rejected by its handler.
	r.operate("user set anonymous --role reader")
	_, err = pb.NewKVClient(r.dial(r.endpoint)).Put(t.Context(), put)
	r.expectCode("no credential", err, codes.InvalidArgument)
	r.awaitLog("the request has no credential;")
}

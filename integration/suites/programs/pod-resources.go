// Prints the devices of each pod and the number of allocatable devices, using all calls of the pod-resources API.
package main

import (
	"context"
	"fmt"
	"net"
	"os"

	"google.golang.org/grpc"
	api "k8s.io/kubelet/pkg/apis/podresources/v1"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	// With a custom dialer, gRPC sends the socket's path as the authority.
	dial := func(_ context.Context, path string) (net.Conn, error) { return net.Dial("unix", path) }
	client := api.NewPodResourcesListerClient(must(grpc.Dial(os.Args[1], grpc.WithInsecure(), grpc.WithContextDialer(dial))))
	ctx := context.Background()
	for _, pod := range must(client.List(ctx, &api.ListPodResourcesRequest{})).PodResources {
		found := must(client.Get(ctx, &api.GetPodResourcesRequest{PodName: pod.Name, PodNamespace: pod.Namespace}))
		for _, device := range found.PodResources.Containers[0].Devices {
			fmt.Print(pod.Name, " ", device.DeviceIds, " ")
		}
	}
	fmt.Println("of", len(must(client.GetAllocatableResources(ctx, &api.AllocatableResourcesRequest{})).Devices))
}

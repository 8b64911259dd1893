//! Accepts connections, hands them to the workers in turn, and stops them.

use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::Arbiter;
use futures::future::select_all;
use tokio::net::TcpListener;
use tokio::sync::mpsc::{unbounded_channel, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use vaultdb_actors::{NodeHandle, Place};
use vaultdb_edge::{raise_backlog, Edge, StopSignal};

use crate::connection;
use crate::method::{Access, Method, METHODS};
use crate::options::EtcdOptions;
use crate::port::{OpenPort, Port};
use crate::worker::{Shared, Worker};

/// After a failure to accept, mostly for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection, with its port, its permit and its place. The last two also bound the queues of the workers.
type Accepted = (TcpStream, Arc<OpenPort>, (OwnedSemaphorePermit, Place));

pub struct EtcdServer(Arc<Shared>);

impl EtcdServer {
    /// Must be called in a running actix system, with which the threads end. There is at least one port, and all of them share the
    /// workers and the limits.
    ///
    /// # Errors
    /// If a listener cannot be used.
    pub fn start(
        ports: Vec<(std::net::TcpListener, Port)>,
        options: EtcdOptions,
        edge: Edge,
        node: &NodeHandle,
    ) -> io::Result<Self> {
        let open = |(listener, port): (std::net::TcpListener, Port)| {
            raise_backlog(&listener)?;
            listener.set_nonblocking(true)?;
            Ok((TcpListener::from_std(listener)?, port.open().map_err(io::Error::other)?.into()))
        };
        let ports = ports.into_iter().map(open).collect::<io::Result<_>>()?;
        let connection_limit = node.limit_connections("etcd", options.connections_max);
        let counters = METHODS.iter().map(|&(method, .., access)| {
            // The wait for a lock says nothing about the latency of this node.
            let is_traffic = access == Access::Keys && !matches!(method, Method::Lock | Method::Campaign);
            edge.etcd_calls.add_method(method.name(), is_traffic)
        });
        let shared = Arc::new(Shared {
            counters: counters.collect(),
            connections: Arc::new(Semaphore::new(connection_limit.places())),
            connection_limit,
            streams: Arc::new(Semaphore::new(options.streams_max)),
            keepalive_streams: Arc::new(Semaphore::new(options.streams_max)),
            snapshot_turn: Arc::default(),
            traffic: Arc::default(),
            stop: StopSignal::default(),
            abort: StopSignal::default(),
            options,
            edge,
        });
        let workers: Vec<_> =
            (0..shared.options.workers).map(|_| start_worker(node.clone(), shared.clone())).collect();
        let server = Self(shared.clone());
        actix_rt::spawn(async move {
            tokio::select! {
                () = shared.stop.wait() => {}
                () = accept(ports, &shared, &workers) => {}
            }
        });
        Ok(server)
    }

    /// A graceful stop first answers the requests in flight. Watches end at once, so that their clients move to another node.
    pub async fn stop(&self, graceful: bool) {
        let Shared { options, connections, connection_limit, stop, abort, .. } = &*self.0;
        stop.send();
        if graceful {
            let all_closed = connections.acquire_many(connection_limit.places() as u32);
            drop(timeout(options.shutdown_timeout, all_closed).await);
        }
        abort.send();
    }
}

async fn accept(
    mut ports: Vec<(TcpListener, Arc<OpenPort>)>,
    shared: &Shared,
    workers: &[UnboundedSender<Accepted>],
) {
    for worker in workers.iter().cycle() {
        let permit = shared.connections.clone().acquire_owned().await.expect("it is never closed");
        // Each port comes first in its turn, so that a crowd at one cannot keep the probes of another waiting.
        ports.rotate_left(1);
        let (accepted, at, _) =
            select_all(ports.iter().map(|(listener, _)| Box::pin(listener.accept()))).await;
        match accepted {
            Ok((stream, client)) => {
                if let (Ok(stream), Ok(place)) =
                    (stream.into_std(), shared.connection_limit.admit(client.ip()))
                {
                    // Workers end only with the process.
                    let _ = worker.send((stream, ports[at].1.clone(), (permit, place)));
                }
            }
            Err(error) => {
                log::warn!("cannot accept a connection on the etcd port: {error} (retrying)");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn start_worker(node: NodeHandle, shared: Arc<Shared>) -> UnboundedSender<Accepted> {
    let (sender, mut accepted) = unbounded_channel::<Accepted>();
    Arbiter::new().spawn_fn(move || {
        let worker = Rc::new(Worker::new(node.worker(), shared));
        actix_rt::spawn(async move {
            while let Some((stream, port, places)) = accepted.recv().await {
                let worker = worker.clone();
                actix_rt::spawn(async move {
                    if let Err(error) = connection::serve(&worker, stream, &port, places.1.spare()).await {
                        log::debug!("cannot set up a connection on the etcd port: {error}");
                    }
                    drop(places);
                });
            }
        });
    });
    sender
}

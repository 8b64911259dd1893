//! What admins can ask about users and roles, and how a user signs in.

use hyper::Method;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::{RequestError, WriteError};
use crate::failover::Failover;
use crate::login::Session;
use crate::permission::{Permission, Scope};
use crate::request::Request;

const USERS: &str = "/v1/users";
const ROLES: &str = "/v1/roles";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserInfo {
    pub name: String,
    pub roles: Vec<String>,
    /// Without one, the user signs in only with a certificate.
    pub has_password: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleInfo {
    pub name: String,
    pub permissions: Vec<Permission>,
    /// Whether its users may read metrics and the cluster view.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub monitor: bool,
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(alias = "users", alias = "roles")]
    items: Vec<T>,
    next: Option<String>,
}

/// From [`crate::Cluster::users`]. A change is not repeated after an unknown outcome, because it could undo a later one.
#[derive(Debug, Clone)]
pub struct Users(pub(crate) Failover);

impl Users {
    /// Returns a session, which takes the place of a token in [`crate::Credentials`]. [`crate::Cluster::with_password`] also renews it.
    pub async fn sign_in(&self, name: &str, password: &str) -> Result<String, RequestError> {
        Ok(self.0.read_json::<Session>(Session::request(name, password)).await?.token)
    }

    pub async fn list(&self) -> Result<Vec<UserInfo>, RequestError> {
        self.all_pages(USERS).await
    }

    pub async fn get(&self, name: &str) -> Result<UserInfo, RequestError> {
        self.0.read_json(Request::named(Method::GET, USERS, name.as_bytes())).await
    }

    pub async fn add(&self, name: &str, password: Option<&str>) -> Result<(), WriteError> {
        self.change(Request::post(USERS, &json!({ "name": name, "password": password }))).await
    }

    pub async fn remove(&self, name: &str) -> Result<(), WriteError> {
        self.change(Request::named(Method::DELETE, USERS, name.as_bytes())).await
    }

    /// Ends the sessions of the user. A client that [signs in](crate::Cluster::with_password) as this user needs no admin's rights, and
    /// goes on with the new password.
    pub async fn set_password(&self, name: &str, password: Option<&str>) -> Result<(), WriteError> {
        let mut body = json!({ "password": password });
        let Some((own, new)) = self.0.password_of(name).zip(password) else {
            return self.act(USERS, name, "password", &body).await;
        };
        body["current_password"] = own.known().into();
        self.act(USERS, name, "password", &body).await.map(|()| own.note_accepted(new.to_owned()))
    }

    pub async fn grant_role(&self, user: &str, role: &str) -> Result<(), WriteError> {
        self.act(USERS, user, "grant", &json!({ "role": role })).await
    }

    pub async fn revoke_role(&self, user: &str, role: &str) -> Result<(), WriteError> {
        self.act(USERS, user, "revoke", &json!({ "role": role })).await
    }

    pub async fn roles(&self) -> Result<Vec<RoleInfo>, RequestError> {
        self.all_pages(ROLES).await
    }

    pub async fn role(&self, name: &str) -> Result<RoleInfo, RequestError> {
        self.0.read_json(Request::named(Method::GET, ROLES, name.as_bytes())).await
    }

    pub async fn add_role(&self, name: &str) -> Result<(), WriteError> {
        self.change(Request::post(ROLES, &json!({ "name": name }))).await
    }

    /// Also takes it from all users.
    pub async fn remove_role(&self, name: &str) -> Result<(), WriteError> {
        self.change(Request::named(Method::DELETE, ROLES, name.as_bytes())).await
    }

    /// Replaces the permission for the same keys. An empty prefix or start is refused, and so is a `*`.
    pub async fn grant_permission(&self, role: &str, permission: &Permission) -> Result<(), WriteError> {
        self.act(ROLES, role, "grant", permission).await
    }

    /// Like [`Users::grant_permission`], for keys in which a `*` is meant as that character.
    pub async fn grant_literal_permission(
        &self,
        role: &str,
        permission: &Permission,
    ) -> Result<(), WriteError> {
        let mut body = serde_json::to_value(permission).expect("strings are always JSON");
        body["literal"] = true.into();
        self.act(ROLES, role, "grant", &body).await
    }

    /// Lets the users of a role read metrics and the cluster view.
    pub async fn grant_monitor(&self, role: &str) -> Result<(), WriteError> {
        self.act(ROLES, role, "grant", &json!({ "monitor": true })).await
    }

    pub async fn revoke_monitor(&self, role: &str) -> Result<(), WriteError> {
        self.act(ROLES, role, "revoke", &json!({ "monitor": true })).await
    }

    pub async fn revoke_permission(&self, role: &str, scope: &Scope) -> Result<(), WriteError> {
        self.act(ROLES, role, "revoke", scope).await
    }

    async fn all_pages<T: DeserializeOwned>(&self, route: &str) -> Result<Vec<T>, RequestError> {
        let (mut all, mut next) = (Vec::new(), Some(String::new()));
        while let Some(after) = next {
            let request = Request::new(Method::GET, route).query("after", after);
            let page: Page<T> = self.0.read_json(request).await?;
            all.extend(page.items);
            next = page.next;
        }
        Ok(all)
    }

    async fn act(
        &self,
        route: &str,
        name: &str,
        action: &str,
        body: &impl Serialize,
    ) -> Result<(), WriteError> {
        let path = Request::named(Method::POST, route, name.as_bytes()).path;
        self.change(Request::post(&format!("{path}/{action}"), body)).await
    }

    async fn change(&self, request: Request) -> Result<(), WriteError> {
        self.0.write_once::<IgnoredAny>(request).await.map(drop)
    }
}

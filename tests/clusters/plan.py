"""Finds the stores, and chooses their clients and scenes by the words of the command line."""

import importlib
from dataclasses import dataclass
from pathlib import Path

from scenes import SCENES
from store import Client, Scene, Store

STORES = sorted(file.parent.name for file in Path(__file__).parent.glob("*/cluster.py"))


@dataclass(frozen=True)
class Plan:
    name: str
    kind: type[Store]
    clients: list[Client]
    scenes: list[Scene]

    def players(self, scene: Scene) -> list[Client]:
        return [client for client in self.clients if not scene.clients or client.name in scene.clients]

    def words(self) -> list[str]:
        return [self.name, *(part.name for part in (*self.clients, *self.scenes))]


def choose(words: list[str]) -> list[Plan]:
    plans = [_whole(name) for name in [name for name in STORES if name in words] or STORES]
    choices = "".join(f"\n  {' '.join(plan.words())}" for plan in plans)
    if unknown := set(words).difference(*(plan.words() for plan in plans)):
        raise SystemExit(f"clusters: {min(unknown)} is no store, client or scene. Choose from:{choices}")
    clients = {client.name for plan in plans for client in plan.clients}.intersection(words)
    scenes = {scene.name for plan in plans for scene in plan.scenes}.intersection(words)
    plans = [Plan(plan.name, plan.kind, _named(plan.clients, clients), _named(plan.scenes, scenes)) for plan in plans]
    plans = [plan for plan in plans if any(map(plan.players, plan.scenes))]
    if not plans:
        raise SystemExit("clusters: none of these clients plays these scenes. Leave the clients out")
    return plans


def _whole(name: str) -> Plan:
    kind = importlib.import_module(f"{name}.cluster").Cluster
    scenes = {scene.name: scene for scene in (*SCENES, *kind.scenes)}
    return Plan(name, kind, list(kind.clients), list(scenes.values()))


def _named(parts: list, names: set[str]) -> list:
    return [part for part in parts if not names or part.name in names]
